"""The commands on a page, and whether they print what the page shows."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator
from dataclasses import dataclass

# Output that differs between runs, in order of precedence. A single digit is compared exactly, because it is
# a node's number or a count, unless it has a unit or is inside a table, where it is a measurement.
VARYING = re.compile(
    r"(?P<address>\b\d+\.\d+\.\d+\.\d+(?::\d+)?)"
    r"|(?P<time>\b\d{4}-\d\d-\d\d[T ][\d:.]+Z?|\b\d{8}T\d{6}Z)"
    r"|(?P<id>\b[0-9a-f]{16,}\b|(?=[\w-]*\d)(?=[\w-]*[A-Z])[\w-]{16,}"
    r"|\b(?=[\w-]*[a-z])(?=[\w-]*[A-Z])[\w-]{22}\b)"
    r"|(?P<number>\d[\d.,]*\d|\d(?= ?(?:ms|s|m|h|MiB|%|days|bytes)\b)|(?<=  )\d(?=  ))"
)
# A duration after that replacement. Its units vary too: `45m` becomes `44m 59s` a second later.
DURATION = re.compile(r"<number>(?:ms|s|m|h|days?)(?: <number>(?:ms|s|m|h))*\b")
# Alone on a line, it matches any number of lines. At the end of a line, it matches the rest of that line.
ELLIPSIS = "..."
# The opening and closing lines of the blocks that are run. A hidden block is an HTML comment.
BLOCKS = {"```console": "```", "<!-- hidden": "-->"}


@dataclass(frozen=True)
class Step:
    """A command on a page, with the lines that are shown below it."""

    line: int
    command: str
    shown: tuple[str, ...]

    @property
    def output_line(self) -> int:
        """The line on which its output begins."""
        return self.line + self.command.count("\n") + 1

    def matches(self, printed: list[str]) -> bool:
        """Whether the output matches the page. If the page shows none, any output matches."""
        return not self.shown or _matches(_normalize(self.shown), _normalize(printed))

    def difference(self, page: str, printed: list[str]) -> str:
        """What the page shows and what was printed, as a diff."""
        lines = difflib.unified_diff(
            self.shown, printed, f"{page}:{self.output_line}", "printed", lineterm="", n=99
        )
        return "\n".join(lines)


def steps(text: str) -> Iterator[Step]:
    """Each command in the console blocks and hidden blocks of a page, in order."""
    lines = text.splitlines()
    number = 0
    while number < len(lines):
        number += 1
        closing = BLOCKS.get(lines[number - 1])
        if closing is None:
            continue
        if closing not in lines[number:]:
            raise ValueError(f"line {number}: the block is not closed with {closing}")
        end = lines.index(closing, number)
        while number < end:
            begin = number
            if not lines[begin].startswith("$ "):
                raise ValueError(f"line {begin + 1}: a block must begin with a command: $ …")
            while lines[number].endswith("\\"):
                number += 1
            number += 1
            output = number
            while number < end and not lines[number].startswith("$ "):
                number += 1
            command = "\n".join(lines[begin:output]).removeprefix("$ ")
            yield Step(begin + 1, command, tuple(lines[output:number]))


def _normalize(lines: tuple[str, ...] | list[str]) -> list[str]:
    """Replaces values that vary between runs with placeholders, and collapses whitespace."""

    def constant(found: re.Match[str]) -> str:
        return found[0] if found.lastgroup == "address" else f"<{found.lastgroup}>"

    return [" ".join(DURATION.sub("<duration>", VARYING.sub(constant, line)).split()) for line in lines]


def _matches(shown: list[str], printed: list[str]) -> bool:
    if not shown:
        return not printed
    if shown[0] == ELLIPSIS:
        return any(_matches(shown[1:], printed[skipped:]) for skipped in range(len(printed) + 1))
    if not printed or not _is_same(shown[0], printed[0]):
        return False
    return _matches(shown[1:], printed[1:])


def _is_same(shown: str, printed: str) -> bool:
    beginning = shown.removesuffix(f" {ELLIPSIS}")
    return printed.startswith(beginning) if beginning != shown else printed == shown
