#!/usr/bin/env python3
"""Runs the checks and tests that a change can affect, cheapest first.

usage: changed.py [BASE]

The change is what differs from the commit BASE, including files that Git does not track yet. Without BASE it
is the uncommitted work, or the last commit if there is none.
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

import steps
from rust import PROCESS_CRATES

# Every step that can be selected, cheapest first.
ORDER = (
    "check-format check-links check-budgets check-simulator-patch check-workflows check-scripts check-protos "
    "check-dependencies test-harness check-packages check-suites check-clippy check-sdk-samples "
    "test-unit test-docs check-simulator test-crate suite-go suite-typescript suite-java suite-python "
    "handbook test-e2e test test-load test-extended"
)
IN_MAKE_TEST = (
    "test-harness test-unit test-docs test-crate suite-go suite-typescript suite-java suite-python handbook "
    "test-e2e"
)
# The steps for files that match a pattern, in which * matches slashes too.
RULES = {
    "*.rs": "check-format check-clippy",
    "*.md": "check-links",
    "*.sh": "check-scripts",
    "*Cargo.toml": "check-dependencies check-clippy",
    "Cargo.lock deny.toml": "check-dependencies check-clippy",
    "benches/*budgets.toml": "check-budgets",
    "clippy.toml": "check-clippy",
    "*.proto buf.yaml tests/repository/protos/*": "check-protos",
    ".ci/*": "check-scripts",
    ".github/*": "check-workflows",
    "crates/*.rs": "check-simulator-patch",
    "crates/client/*": "test-docs",
    "crates/operator/console/assets/* tests/*.py tests/clients/* tests/harness/lint/*": "check-suites",
    "examples/*": "check-packages check-suites",
    "go/*": "check-packages suite-go",
    "java/*": "suite-java",
    "python/* examples/python-a2a/* examples/python-direct/* README.md": "check-packages suite-python",
    "typescript/* package.json examples/workerd/*": "check-packages suite-typescript",
    "proto/* crates/client/* crates/base/wire/* tests/releases/rust-sdk/*": "check-sdk-samples",
    "tests/clients/vectors/*": "suite-go suite-python suite-typescript",
    "tests/harness/tiers/* Makefile */tasks.sh": "test-harness",
    "tests/repository/handbook/* tests/harness/python/*": "handbook",
    "tests/verification/simulation/* tests/verification/mutation/*": "check-simulator",
}
# Maps directories that are outside any crate to the crate that compiles or tests them. Single files need no
# entry, because the function `readers` finds the Rust code that reads them.
OWNERS = {"proto/*": "wire", "fuzz/*": "fuzzing", "tests/releases/*": "tests"}
# Files whose tests this script does not run, because `make test-all` or `make release-check` runs them.
LATER = (
    "benches/* deploy/* examples/* tests/clients/* tests/drills/* tests/harness/python/* "
    "tests/verification/simulation/*"
)
# Files that can affect every test.
SHARED = "Cargo.toml Cargo.lock Makefile .cargo/* .config/* deploy/rocksdb.sh tests/harness/scripts/*"
# Files for which a change selects no test, unless a test's source mentions the file.
INERT = "LICENSE .gitignore .gitattributes docs/*"
# The directories of tests that start real processes.
PROCESS_TESTS = ["tests/e2e", "tests/verification/internals/tests/it", "crates/workload/tests/it"]


@dataclass
class Crate:
    directory: str
    # The workspace crates that this crate depends on: its normal dependencies, and its dev-dependencies.
    needs: set[str]
    tests_need: set[str]


@dataclass
class Plan:
    steps: set[str] = field(default_factory=set)
    # `libraries` has the crates whose library code changed. `tested` has the crates whose tests changed, and
    # always the `repository` crate.
    libraries: set[str] = field(default_factory=set)
    tested: set[str] = field(default_factory=lambda: {"repository"})
    # For each step, the filters that select a part of it, such as module prefixes. An empty string selects
    # the whole step.
    parts: dict[str, set[str]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    def add_part(self, step: str, part: str) -> None:
        self.parts.setdefault(step, set()).add(part)


def matches(path: str, patterns: str) -> bool:
    return any(fnmatchcase(path, pattern) for pattern in patterns.split())


def output_of(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, errors="surrogateescape")
    if done.returncode != 0:
        sys.exit(f"{done.stderr}`{shlex.join(command)}` failed: check BASE and the manifests")
    return done.stdout


def changed_files(base: str) -> tuple[str, list[str]]:
    """Returns the base commit and the paths that differ from it, with both names of a renamed file."""
    untracked = output_of("git", "ls-files", "-z", "--others", "--exclude-standard")
    tracked = output_of("git", "diff", "-z", "--name-only", "--no-renames", base or "HEAD", "--")
    files = sorted(filter(None, (tracked + untracked).split("\0")))
    return (base or "HEAD", files) if files or base else changed_files("HEAD~")


@cache
def rust_literals() -> dict[str, list[str]]:
    """Maps file names to the Rust files that mention them at the end of a string literal."""
    found: dict[str, list[str]] = {}
    for source in filter(None, output_of("git", "ls-files", "-z", "*.rs").split("\0")):
        text = Path(source).read_text(errors="replace") if Path(source).is_file() else ""
        for name in set(re.findall(r'["/]([\w.-]+\.\w+)"', text)):
            found.setdefault(name, []).append(source)
    return found


def readers(path: str) -> list[str]:
    """Returns the Rust files that may read `path`.

    Such a file mentions both the file's name and its directory's name (if it is not in the root).
    """
    file = Path(path)
    sources = [] if file.suffix == ".rs" else rust_literals().get(file.name, [])
    return [each for each in sources if file.parent.name in Path(each).read_text(errors="replace")]


def workspace() -> dict[str, Crate]:
    metadata = json.loads(output_of("cargo", "metadata", "--no-deps", "--format-version=1"))
    crates = {}
    for package in metadata["packages"]:
        directory = Path(package["manifest_path"]).parent.relative_to(metadata["workspace_root"])
        crate = crates[package["name"].removeprefix("chancery-")] = Crate(str(directory), set(), set())
        for dependency in (each for each in package["dependencies"] if "path" in each):
            names = crate.tests_need if dependency["kind"] == "dev" else crate.needs
            names.add(dependency["name"].removeprefix("chancery-"))
    return crates


def crate_of(path: str, crates: dict[str, Crate]) -> str | None:
    """Returns the innermost crate that contains `path`, or None.

    The crate in `tests` owns only its manifest, tests/e2e and tests/harness/rust.
    """
    around = [name for name, crate in crates.items() if path.startswith(f"{crate.directory}/")]
    name = max(around, key=lambda name: len(crates[name].directory), default=None)
    return (
        None
        if name == "tests" and not matches(path, "tests/Cargo.toml tests/e2e/* tests/harness/rust/*")
        else name
    )


def add_process_tests(plan: Plan, path: str, directory: str) -> None:
    """Adds to `plan` the tests in the Rust module at `path`.

    If that module has no tests, adds those of the nearest enclosing module that has some.
    """
    module = Path(path).with_suffix("")
    module = module.parent if module.name == "mod" else module
    while module != Path(directory):
        files = [each for each in [module.with_suffix(".rs"), *module.rglob("*.rs")] if each.is_file()]
        text = "".join(each.read_text(errors="replace") for each in files)
        if marks := re.findall(r"#\[(?:tokio::)?test\b.*\s+(#\[ignore.*)?", text):
            prefix = "".join(f"{part}::" for part in module.relative_to(directory).parts)
            for mark in marks:
                step = next((each for each in ("test-load", "test-extended") if each in mark), None)
                if step or not mark:
                    plan.add_part(step or "test-e2e", prefix)
            return
        module = module.parent
    plan.add_part("test-e2e", "")


def add_rust_file(plan: Plan, path: str, crate: str, is_library: bool) -> None:
    directory = next((each for each in PROCESS_TESTS if path.startswith(f"{each}/")), None)
    if directory is not None:
        add_process_tests(plan, path, directory)
        return
    (plan.libraries if is_library else plan.tested).add(crate)
    if crate in ("tests", "internals", "testing"):
        plan.add_part("test-e2e", "")


def add_file(plan: Plan, path: str, crates: dict[str, Crate], sequences: list[str]) -> None:
    by_rule = {step for patterns, names in RULES.items() if matches(path, patterns) for step in names.split()}
    plan.steps |= by_rule
    for sequence in sequences:
        if path in sequence.split(","):
            plan.add_part("handbook", sequence)
    crate = crate_of(path, crates)
    crate = crate or next((name for pattern, name in OWNERS.items() if matches(path, pattern)), None)
    if crate is not None:
        add_rust_file(plan, path, crate, not path.startswith(f"{crates[crate].directory}/tests/"))
    for reader in readers(path):
        if (name := crate_of(reader, crates)) is not None:
            add_rust_file(plan, reader, name, is_library=False)
    if matches(path, "tests/releases/*"):
        plan.add_part("test-e2e", "released")

    is_known = by_rule or crate is not None or matches(path, f"{LATER} {INERT}")
    if matches(path, SHARED) or not is_known:
        plan.steps.add("test")
        plan.notes.append(
            f"{path}: {'it can affect any test' if is_known else 'no rule names it'}, so `make test` runs"
        )
    elif matches(path, LATER) and not path.endswith(".md"):
        plan.notes.append(f"{path}: its own suite is in `make test-all` or `make release-check`")


def dependents(libraries: set[str], crates: dict[str, Crate]) -> set[str]:
    """Returns the crates whose tests depend, directly or indirectly, on a crate in `libraries`."""
    affected = set(libraries)
    while more := {name for name, crate in crates.items() if crate.needs & affected} - affected:
        affected |= more
    return affected | {name for name, crate in crates.items() if crate.tests_need & affected}


def select(files: list[str], crates: dict[str, Crate], sequences: list[str]) -> tuple[list[str], list[str]]:
    """Returns the steps to run for the changed files, and notes about tests that those steps omit."""
    plan = Plan()
    for path in files:
        add_file(plan, path, crates, sequences)
    affected = dependents(plan.libraries, crates) | plan.tested
    plan.parts["test-unit"] = affected - {*PROCESS_CRATES, "features"}
    if "workload" in affected:
        plan.add_part("test-crate", "workload")
    words = []
    for step in ORDER.split():
        parts = {""} if step in plan.steps else plan.parts.get(step)
        if parts is None or ("test" in plan.steps and step in IN_MAKE_TEST.split()):
            continue
        variable = {"test-unit": "CRATE", "test-crate": "CRATE", "handbook": "PAGES"}.get(step, "TEST")
        words.append(step if "" in parts else f"{step} {variable}={shlex.quote(' '.join(sorted(parts)))}")
    if "check-clippy" in plan.steps:
        left = "rustdoc and the live upgrade" if "test" in plan.steps else "rustdoc and the other suites"
        plan.notes.append(f"{left} are left to `.ci/run`, and tests under load to `make test-all`")
    return words, plan.notes


def main() -> int:
    base, files = changed_files(sys.argv[1] if len(sys.argv) > 1 else "")
    print(f"files that differ from {base}: {len(files)}", flush=True)
    if not files:
        return 0
    sequences = Path("tests/repository/handbook/pages.txt").read_text().splitlines()
    words, notes = select(files, workspace(), sequences)
    print("".join(f"note: {note}\n" for note in notes), end="", flush=True)
    return steps.main(words)


if __name__ == "__main__":
    sys.exit(main())
