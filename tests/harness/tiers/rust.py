#!/usr/bin/env python3
"""Runs one group of the Rust tests.

usage: rust.py GROUP [--crate NAME…] [--test TEXT…] [--config FILE]

  unit       tests that start no `chancery` process
  e2e        tests that start real processes
  crate      both of those, for the crates that --crate names
  docs       doctests
  upgrade    the live upgrade from the latest release
  extended   the other tests that need a released binary, a third-party program or Chromium
  scale      tests with a million agents or mints
  load       every other test that is marked #[ignore]: those under load and faults

--test selects the tests whose names contain one of the texts. cargo-nextest runs them if it is available,
and otherwise `cargo test`, which is slower.

A failed end-to-end test is repeated once, alone, if repeatable.txt allows it. If it passes, it is flaky.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

from counts import Count

HERE = Path(__file__).resolve().parent
# The crates whose tests start the `chancery` binary.
PROCESS_CRATES = ["tests", "internals", "workload"]
UPGRADE = ["upgrades::latest::"]
EXTENDED = ["upgrades::", "interop::", "console::"]
SCALE = ["a_node_starts_with_a_million_agents", "each_of_a_million_mints"]
# A failed test with one of these words in its name is never retried, whatever its module, because it may
# check a security guarantee.
NEVER_REPEATED = re.compile("approv|enforc|secret|resum|revo[ck]|stop|suspen")
# Retry at most this many failed tests. More failures suggest a common cause, and retries would only delay the
# report.
MOST_REPEATED = 5
PROGRESS_SECONDS = 20

NEXTEST_START = re.compile(r" *Starting (\d+) tests? ")
NEXTEST_RESULT = re.compile(r" *([A-Z][A-Z +-]*?) \[ *[\d.]+s\] \( *\d+/\d+\) (\S+) (\S+)$")
NEXTEST_SUMMARY = re.compile(r" *Summary \[.*\] (\d+)(?:/\d+)? tests? run: (\d+) passed")
CARGO_EXECUTABLE = re.compile(r" *Running .*/([\w-]+)-[0-9a-f]+\)$")
CARGO_RESULT = re.compile(r"test (.+?)(?: - should panic)? \.\.\. (ok|FAILED|ignored)")
CARGO_SUMMARY = re.compile(r"test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored")


@dataclass
class Outcome:
    """The results parsed from the output of cargo-nextest or `cargo test`."""

    code: int = 0
    # The failed tests, as pairs of test name and executable name.
    failures: set[tuple[str, str]] = field(default_factory=set)
    executable: str = ""
    # Test counts. `started` is what the runner announced, and `ended` counts its result lines. `passed` and
    # `failed` come from its summaries.
    started: int = 0
    ended: int = 0
    passed: int = 0
    failed: int = 0

    def read(self, line: str) -> bool:
        """Parses one line of cargo-nextest or `cargo test` output. Returns whether to print the line."""
        if found := NEXTEST_START.match(line) or re.fullmatch(r"running (\d+) tests?", line):
            self.started += int(found[1])
            return found.re is NEXTEST_START
        if found := NEXTEST_RESULT.match(line):
            self.executable = found[2].rpartition("::")[2]
            return self.result(found[3], found[1] in ("PASS", "LEAK"))
        if found := CARGO_RESULT.match(line):
            return found[2] != "ignored" and self.result(found[1], found[2] == "ok")
        if found := CARGO_EXECUTABLE.match(line):
            self.executable = found[1]
        elif found := NEXTEST_SUMMARY.match(line):
            self.passed, self.failed = int(found[2]), int(found[1]) - int(found[2])
        elif found := CARGO_SUMMARY.match(line):
            self.passed += int(found[1])
            self.failed += int(found[2])
            self.started -= int(found[3])
            return False
        return bool(line)

    def result(self, name: str, has_passed: bool) -> bool:
        self.ended += 1
        if not has_passed:
            self.failures.add((name, self.executable))
        return not has_passed

    def is_explained(self) -> bool:
        """Whether every test ran, and the listed test failures fully account for the exit code."""
        is_complete = 0 < self.started == self.passed + self.failed
        return is_complete and self.failed == len(self.failures) and bool(self.code) == bool(self.failed)


def run(command: list[str]) -> Outcome:
    """Runs tests. Shows failures and a running count instead of a line for each test."""
    outcome, shown = Outcome(), time.monotonic()
    environment = {**os.environ, "CARGO_TERM_COLOR": "never"}
    with subprocess.Popen(
        command,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        for line in process.stdout or []:
            if outcome.read(line.rstrip()):
                print(line.rstrip(), flush=True)
            elif time.monotonic() - shown > PROGRESS_SECONDS:
                shown = time.monotonic()
                print(f"    {outcome.ended} of {outcome.started} tests", flush=True)
    outcome.code = process.returncode
    return outcome


def repeatable_modules() -> list[str]:
    lines = (HERE / "repeatable.txt").read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def is_repeatable(name: str) -> bool:
    return name.rpartition("::")[0] in repeatable_modules() and not NEVER_REPEATED.search(name)


def packages(group: str, crates: list[str]) -> list[str]:
    """Returns Cargo's options for selecting the packages.

    A list of crates always includes chancery-features. That crate makes Cargo enable the same features as in
    a build of the whole workspace.
    """
    if not crates and group == "unit":
        return ["--workspace", *(f"--exclude=chancery-{name}" for name in PROCESS_CRATES)]
    if not crates and group != "e2e":
        return ["--workspace"]
    return [f"--package=chancery-{name}" for name in [*(crates or PROCESS_CRATES), "features"]]


def skip(texts: list[str]) -> list[str]:
    return [option for text in texts for option in ("--skip", text)]


def selection(group: str, texts: list[str]) -> list[str]:
    """Returns the arguments that make a test executable run only the tests of `group`."""
    # Every doctest's name contains "(line", so filter by that text. Cargo's --doc option would also build the
    # crates that have no doctests.
    if group == "docs":
        return ["--format=pretty", "(line"]
    if group == "load":
        return ["--ignored", *skip(EXTENDED + SCALE), *texts]
    if group == "extended":
        return ["--ignored", *(texts or [*skip(UPGRADE), *EXTENDED])]
    if group in ("upgrade", "scale"):
        return ["--ignored", *(texts or (UPGRADE if group == "upgrade" else SCALE))]
    return texts


def runner(group: str) -> list[str]:
    if group == "docs":
        return ["cargo", "test", "--quiet", "--no-fail-fast"]
    if subprocess.run([HERE.parent / "scripts/tool.sh", "cargo-nextest"]).returncode != 0:
        print("cargo-nextest is not installed: using cargo test, which is slower", flush=True)
        return ["cargo", "test", "--tests", "--no-fail-fast"]
    profile = "default" if group in ("unit", "e2e", "crate") else "heavy"
    options = [f"--profile={profile}", "--status-level=pass", "--retries=0", "--no-fail-fast"]
    return ["cargo", "nextest", "run", *options]


def repeat(command: list[str], outcome: Outcome) -> list[str]:
    """Repeats the failed tests that may be repeated, one at a time. Returns those that passed."""
    if not outcome.is_explained() or len(outcome.failures) > MOST_REPEATED:
        return []
    flaky = []
    for name in sorted(
        name for name, executable in outcome.failures if executable == "e2e" and is_repeatable(name)
    ):
        print(f"repeating alone: {name}", flush=True)
        again = run([*command, "--", "--include-ignored", "--exact", name])
        if again.code == 0 and again.is_explained():
            flaky.append(name)
    if flaky and (path := os.environ.get("CHANCERY_FLAKY")):
        with Path(path).open("a") as file:
            file.writelines(f"{name}\n" for name in flaky)
    return flaky


def main() -> int:
    parser = argparse.ArgumentParser(usage=(__doc__ or "").partition("usage: ")[2])
    parser.add_argument(
        "group", choices=["unit", "e2e", "crate", "docs", "upgrade", "extended", "scale", "load"]
    )
    parser.add_argument("--crate", nargs="*", default=[])
    parser.add_argument("--test", nargs="*", default=[])
    parser.add_argument("--config")
    arguments = parser.parse_args()
    # Ignore Ctrl-C here. The test runner receives it too, and needs time to stop its tests.
    signal.signal(signal.SIGINT, lambda *_: None)
    command = [*runner(arguments.group), *packages(arguments.group, arguments.crate)]
    command += [f"--config={arguments.config}"] if arguments.config else []

    outcome = run([*command, "--", *selection(arguments.group, arguments.test)])
    flaky = repeat(command, outcome)
    failed = sorted(name for name, _ in outcome.failures - {(name, "e2e") for name in flaky})
    for verdict, names in ("FLAKY", flaky), ("FAILED", failed):
        print("".join(f"{verdict}: {name}\n" for name in names), end="")
    if not outcome.is_explained():
        nothing = outcome.started == 0 and outcome.code in (0, 4)
        print("error: no test was selected" if nothing else "error: the tests did not all run")
    tests = Count(outcome.passed + len(flaky), max(outcome.failed - len(flaky), len(failed)))
    print(f"{arguments.group}: {tests}")
    return 0 if outcome.is_explained() and not failed else 1


if __name__ == "__main__":
    sys.exit(main())
