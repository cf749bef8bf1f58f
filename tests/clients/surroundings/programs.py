"""A client and a service in each language."""

import os
import sys
from pathlib import Path

from harness.cluster import chancery
from harness.processes import run, serve

HERE, TOOLS = Path(__file__).parent, Path(os.environ["TOOLS"])
URLS = {
    "rust": "http://127.0.0.1:8001",
    "go": "http://127.0.0.1:8002",
    "python": "http://127.0.0.1:8003",
    "typescript": "http://127.0.0.1:8004",
}
PYTHON = f"{sys.executable} {HERE}/program.py"


def command(language: str, mode: str, profile: str, url: str) -> str:
    if language in ("rust", "go"):
        return f"{TOOLS}/{language} {mode} {profile} {url}"
    program = PYTHON if language == "python" else f"{TOOLS}/node {HERE}/program.mjs"
    return f"chancery workload {profile} -- {program} {mode} {url}"


def register() -> None:
    """Creates the profiles of the service `ledger`, and of the agents `billing` and `victim`."""
    chancery("owner add payments")
    chancery("service key ledger")
    audiences = " ".join(f"--audience {url}" for url in URLS.values())
    chancery(f"service add ledger {audiences} --public-key ledger/identity.pub")
    for agent, lifetime in [("billing", "30s"), ("victim", "15m")]:
        chancery(f"agent key {agent}")
        grants = " ".join(f"--grant '{url} read bearer ttl={lifetime}'" for url in URLS.values())
        chancery(f"agent register {agent} --owner payments --public-key {agent}/identity.pub {grants}")


def start_service(language: str) -> None:
    url = URLS[language]
    serve(f"{language}-service", command(language, "service", "ledger", url), int(url[-4:]))


def mint(url: str) -> str:
    options = f"--audience {url} --scope read --bearer --timeout 30s"
    return chancery(f"token mint --profile victim {options}").strip()


def response(url: str, token: str) -> str:
    """The status code, followed by the body."""
    body, _, status = run(
        f"curl -s -w '\\n%{{http_code}}' -H @- {url}", f"Authorization: Bearer {token}", check=False
    ).rpartition("\n")
    return f"{status} {body}"
