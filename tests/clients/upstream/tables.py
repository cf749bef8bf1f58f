"""Reads Chancery's tables from a source tree."""

import re
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Table = dict[str, Any]


@dataclass
class Survey:
    """What a vendor publishes. Each kind of entry maps names to whether Chancery knows them."""

    sources: list[str]
    entries: dict[str, dict[str, bool]]


class Routes:
    """Route templates, matched as crates/gateway/connection/src/operations/template.rs does."""

    def __init__(self, routes: Iterable[str | Table], base_paths: Iterable[str] = ("",)) -> None:
        base = "|".join(map(re.escape, base_paths))
        patterns = []
        for route in routes:
            methods, url = (route if isinstance(route, str) else route["route"]).split(" ")
            path = re.sub(r"^https://[^/]*|\?.*", "", url)
            parts = [
                ".+" if it.endswith("*}") else "[^/]+" if it.startswith("{") else re.escape(it)
                for it in re.split(r"(\{.*?\})", path)
            ]
            methods = methods.replace("GET", "GET,HEAD").replace(",", "|")
            patterns.append(f"(?:{methods}) (?:{base}){''.join(parts)}")
        self._pattern = re.compile("|".join(patterns))

    def check(self, endpoints: Iterable[str]) -> dict[str, bool]:
        """Whether a route matches each `METHOD /path`, whose variables lose their names."""
        plain = (re.sub(r"\{.*?\}", "{}", it).partition("?")[0] for it in endpoints)
        return {it: bool(self._pattern.fullmatch(it)) for it in plain}


def fold(name: str) -> str:
    """A tool's type as hosted/forms.rs compares it: without case, punctuation or version."""
    return re.sub("[^a-z0-9]", "", name.lower()).rstrip("0123456789")


class Tables:
    def __init__(self, root: Path) -> None:
        self.operations = root / "crates/gateway/connection/src/operations"
        self.metering = root / "crates/gateway/gateway/src/metering"

    def read(self, name: str) -> Table:
        return tomllib.loads((self.operations / name).read_text())

    def routes(self, name: str) -> list[str | Table]:
        operations = self.read(name)["operations"].values()
        return [route for it in operations for route in it.get("routes", []) + it.get("newer-routes", [])]

    def literals(self, name: str) -> set[str]:
        """The strings in a Rust file that classifies some requests in code."""
        return set(re.findall(r'"([\w/]+)"', (self.operations / name).read_text()))

    def model_routes(self) -> Routes:
        """The model APIs share their routes. A row without an operation only meters."""
        names = [f"models/{it.name}" for it in (self.operations / "models").glob("*.toml")]
        rows = [row for name in names for row in self.read(name).get("endpoints", []) if "operation" in row]
        base_paths = self.read("models/operations.toml")["base-paths"]
        return Routes((route for row in rows for route in row["routes"]), base_paths)

    def check_tools(self, types: Iterable[str]) -> dict[str, bool]:
        known = {fold(it) for names in self.read("hosted/forms.toml")["tools"].values() for it in names}
        return {it: fold(it) in known for it in types}

    def check_usage(self, fields: Iterable[str]) -> dict[str, bool]:
        """Follows `has_unknown_count`."""
        source = (self.metering / "apis/mod.rs").read_text()
        known = source.split('const KNOWN_COUNTS: &str = "')[1].partition('"')[0].split()
        return {it: it in known or it.endswith("_time") or "cost" in it for it in fields}
