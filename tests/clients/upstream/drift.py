"""Lists what the vendors publish that is neither in Chancery's tables nor in reviewed/VENDOR.toml."""

import argparse
import re
import sys
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path

import schemas
import sdks
from tables import Survey, Table, Tables

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
VENDORS: dict[str, Callable[[Tables], Survey]] = {
    "openai": sdks.openai,
    "anthropic": sdks.anthropic,
    "gemini": sdks.gemini,
    "bedrock": sdks.bedrock,
    "slack": sdks.slack,
    "github": schemas.github,
}


def matching(pattern: str, names: dict[str, bool]) -> list[str]:
    """`*` matches any text, and `(a|b)` either alternative."""
    special = {"*": ".*", "(": "(?:", "|": "|", ")": ")"}
    expression = re.compile("".join(special.get(it, re.escape(it)) for it in pattern))
    return [it for it in names if expression.fullmatch(it)]


def compare(survey: Survey, groups: list[Table]) -> Iterator[str]:
    """The problems of one vendor. `groups` are the entries that are unsupported on purpose."""
    for group in groups:
        if not group.get("reason"):
            yield "reviewed: a group has no `reason`"
        for key in group.keys() - {"reason", *survey.entries}:
            yield f"reviewed: `{key}` must be `reason` or one of {', '.join(survey.entries)}"
    for kind, entries in survey.entries.items():
        if not any(entries.values()):
            yield f"{kind}: no known entry was found, so the package's layout has probably changed"
        unknown = {name for name, is_known in entries.items() if not is_known}
        for pattern in (it for group in groups for it in group.get(kind, [])):
            names = matching(pattern, entries)
            unknown -= set(names)
            if not names:
                yield f"reviewed {kind}: `{pattern}` matches nothing: remove it"
            # Such a pattern would hide the loss of that entry.
            elif known := [it for it in names if entries[it]]:
                yield f"reviewed {kind}: `{pattern}` matches `{known[0]}`, which the tables know: narrow it"
        yield from (f"unknown {kind}: {it}" for it in sorted(unknown, key=lambda it: it.split()[::-1]))


def problems_of(vendor: str, survey: Survey) -> list[str]:
    reviewed = tomllib.loads((HERE / f"reviewed/{vendor}.toml").read_text())
    return list(compare(survey, reviewed.get("unsupported", [])))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("vendors", nargs="*", metavar="VENDOR", help=f"{', '.join(VENDORS)} [default: all]")
    parser.add_argument("--tree", type=Path, default=ROOT, help="the source tree whose tables are read")
    arguments = parser.parse_args()
    if unknown := set(arguments.vendors) - VENDORS.keys():
        parser.error(f"there is no vendor {unknown.pop()}: use {', '.join(VENDORS)}")
    total = 0
    for vendor in arguments.vendors or VENDORS:
        survey = VENDORS[vendor](Tables(arguments.tree))
        counts = ", ".join(f"{kind} {sum(it.values())}/{len(it)}" for kind, it in survey.entries.items())
        print(f"{vendor} ({', '.join(survey.sources)}): the tables know {counts}")
        for problem in problems_of(vendor, survey):
            print(f"  {problem}")
            total += 1
    print(f"{total} to resolve: see docs/internals/extending.md" if total else "no drift")
    return 1 if total else 0


if __name__ == "__main__":
    sys.exit(main())
