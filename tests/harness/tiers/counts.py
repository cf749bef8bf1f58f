"""Counts passed and failed tests from the closing lines of test runners."""

from __future__ import annotations

import re
from typing import NamedTuple

COLOUR = re.compile(r"\x1b\[[0-9;]*m")
CLOSING_LINES = [
    # The summary line of this repository's own test scripts, and of the simulator.
    r"^(?:[\w-]+: )?\d+ passed, \d+ failed$",
    # The summary line of `cargo test`.
    r"^test result: .*$",
    # The summary line of pytest.
    r"^=* ?(?:\d+ \w+,? )+in \d+\.\d+s.*$",
]


class Count(NamedTuple):
    passed: int
    failed: int

    def __str__(self) -> str:
        return f"{self.passed} passed, {self.failed} failed"


def total(pattern: str, text: str) -> int:
    return sum(int(number) for number in re.findall(pattern, text, re.MULTILINE))


def count(output: str) -> Count:
    """Adds up every test run that a step's output reports."""
    output = COLOUR.sub("", output)
    closing = "\n".join(re.findall("|".join(CLOSING_LINES), output, re.MULTILINE))
    passed, failed = total(r"(\d+) passed", closing), total(r"(\d+) (?:failed|errors?)", closing)
    # Add the counts that `node --test` prints.
    passed += total(r"^[#ℹ] pass (\d+)$", output)
    failed += total(r"^[#ℹ] (?:fail|cancelled) (\d+)$", output)
    # Python's unittest. It counts each failed subtest, so cap the failures at the number of tests.
    for ran, verdict in re.findall(r"^Ran (\d+) tests? in .*\n\n(.*)$", output, re.MULTILINE):
        failures = min(int(ran), total(r"(?:[(,] ?failures|errors)=(\d+)", verdict))
        passed += max(0, int(ran) - failures - total(r"skipped=(\d+)", verdict))
        failed += failures
    return Count(passed, failed)
