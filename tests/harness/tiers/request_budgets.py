#!/usr/bin/env python3
"""Checks that each commit since RELEASE that raises a benchmark budget names the function that grew.

Usage: request_budgets.py RELEASE. benches/README.md explains the rule.
"""

import re
import subprocess
import sys
import tomllib

FILES = "benches/budgets.toml", "benches/request-budgets.toml"
TRAILER = re.compile(r"^Grew: ((?:\w+::)+\w+)(?: in ([0-9a-f]{7,40}))?$", re.MULTILINE)


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True)


def budgets(commit: str) -> dict[str, float]:
    found: dict[str, float] = {}
    for file in git("ls-tree", "--name-only", commit, *FILES).split():
        for name, value in tomllib.loads(git("show", f"{commit}:{file}")).items():
            units = value if isinstance(value, dict) else {"instructions": value}
            found |= {f"{name}.{unit}": count for unit, count in units.items()}
    return found


def exists(function: str, commit: str) -> bool:
    """Whether a Rust file defines the function, and has its module or type in its path or text."""
    *_, parent, name = function.split("::")
    search = ["git", "grep", "-lw", f"fn {name}", commit, "--", "*.rs"]
    files = subprocess.run(search, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    is_crate = parent.startswith("chancery_")
    return any(is_crate or re.search(rf"\b{parent}\b", f"{file} {git('show', file)}") for file in files)


def unexplained(release: str) -> list[str]:
    since = f"{release}..HEAD"
    later = TRAILER.findall(git("log", "--format=%B", since))
    problems = []
    for commit in git("rev-list", "--full-history", "--no-merges", since, "--", *FILES).split():
        before = budgets(f"{commit}^")
        raised = [name for name, count in budgets(commit).items() if count > before.get(name, count)]
        own = TRAILER.findall(git("log", "-1", "--format=%B", commit))
        functions = [function for function, other in own if not other]
        functions += [function for function, other in later if other and commit.startswith(other)]
        if raised and not any(exists(function, commit) for function in functions):
            problems.append(
                f"{commit[:9]} raises {', '.join(raised)}, but names none of its functions in a "
                "`Grew: path::to::function` trailer: see benches/README.md#raise-a-budget"
            )
    return problems


if __name__ == "__main__":
    sys.exit("\n".join(unexplained(sys.argv[1])) or None)
