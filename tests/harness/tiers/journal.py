"""Records the results of a test run's steps, in a directory shared with those steps and nested runs."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import NamedTuple


def clock(seconds: float) -> str:
    """Minutes and seconds, such as 12:05."""
    return f"{round(seconds) // 60}:{round(seconds) % 60:02}"


class Result(NamedTuple):
    """A step that has ended. Times are in seconds."""

    # The make target, followed by any variables, such as `test-unit CRATE=wire`.
    word: str
    verdict: str
    began: float
    wall: float
    cpu: float
    passed: int
    failed: int
    # Whether this step ran other steps, which have their own results.
    is_group: bool


class Journal:
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    @staticmethod
    def join() -> Journal | None:
        """Returns the outer run's journal if one of its steps started this process, and otherwise None.

        Marks that step as a group: a step that runs further steps.
        """
        directory = os.environ.get("CHANCERY_JOURNAL")
        if not directory:
            return None
        journal = Journal(Path(directory))
        journal.append("groups", os.environ["CHANCERY_STEP"])
        return journal

    def environment(self, step: str) -> dict[str, str]:
        """Returns the environment variables to set for `step`.

        They let a nested run find this journal, and tell the step where to list skipped and flaky tests.
        """
        return {
            "CHANCERY_JOURNAL": str(self.directory),
            "CHANCERY_STEP": step,
            "CHANCERY_SUCCEEDED": " ".join(self.succeeded()),
            "CHANCERY_SKIPS": str(self.directory / "skips"),
            "CHANCERY_FLAKY": str(self.directory / "flaky"),
        }

    def append(self, name: str, line: str) -> None:
        with (self.directory / name).open("a") as file:
            file.write(f"{line}\n")

    def lines(self, name: str) -> list[str]:
        path = self.directory / name
        return path.read_text(errors="replace").splitlines() if path.exists() else []

    def add(self, result: Result) -> None:
        self.append("results", json.dumps(result))

    def results(self) -> list[Result]:
        return [Result(*json.loads(line)) for line in self.lines("results")]

    def succeeded(self) -> list[str]:
        """Returns the make targets that succeeded in full.

        Leaves out steps with variables, such as `test-unit CRATE=wire`, which run only part of a target.
        """
        return [each.word for each in self.results() if each.verdict == "ok" and " " not in each.word]

    def has_failure(self) -> bool:
        return any(each.failed for each in self.results())

    def is_group(self, step: str) -> bool:
        return step in self.lines("groups")
