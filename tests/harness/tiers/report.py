"""The summary at the end of a run: each step's times and CPU budget, and one count of the tests."""

from __future__ import annotations

import random
import time
import zlib
from pathlib import Path

from counts import Count
from journal import Journal, clock

BUDGETS = Path(__file__).with_name("budgets.txt")
# The result of `calibrate` on the reference machine, for which the CPU budgets are stated.
REFERENCE_SECONDS = 0.072


def budgets() -> dict[str, int]:
    """The CPU seconds that each step may take on the reference machine."""
    rows = (line.split() for line in BUDGETS.read_text().splitlines() if not line.startswith("#"))
    return {row[0]: int(row[1]) for row in rows if row}


def calibrate() -> float:
    """Measures this machine's speed: returns the lowest CPU time of five runs of a fixed task."""
    text = bytes(random.Random(1).choices(b"abcdefgh", k=400_000))
    times = []
    for _ in range(5):
        began = time.process_time()
        zlib.compress(text)
        times.append(time.process_time() - began)
    return min(times)


def row(step: str, start: str, wall: str, cpu: str, budget: str, result: str) -> str:
    return f"{step:<22} {start:>7} {wall:>7} {cpu:>7} {budget:>7}  {result}"


def table(journal: Journal, began: float, scale: float, is_interrupted: bool) -> list[str]:
    # Omit groups (steps that run other steps) from the table, unless a group failed while none of its steps
    # did.
    results = sorted(
        (it for it in journal.results() if not it.is_group or it.failed), key=lambda it: it.began
    )
    allowed = {name: seconds * scale for name, seconds in budgets().items()}
    lines = [row("step", "start", "wall", "CPU", "budget", "result")]
    for each in results:
        name = each.word.split()[0]
        budget = allowed.get(name)
        verdict = each.verdict + (", OVER BUDGET" if budget is not None and each.cpu > budget else "")
        start, wall, cpu = map(clock, (each.began - began, each.wall, each.cpu))
        lines.append(row(name, start, wall, cpu, "" if budget is None else clock(budget), verdict))
    verdict = "INTERRUPTED" if is_interrupted else "FAILED" if journal.has_failure() else "ok"
    cpu = clock(sum(each.cpu for each in results if not each.is_group))
    lines.append(row("total", "", clock(time.time() - began), cpu, "", verdict))
    return lines


def report(journal: Journal, began: float, is_interrupted: bool) -> str:
    scale = calibrate() / REFERENCE_SECONDS
    lines = ["", *table(journal, began, scale, is_interrupted)]
    lines.append(f"The budgets are multiplied by {scale:.2f} for this machine's speed.")
    for name, title in ("skips", "Skipped on this machine"), ("flaky", "Flaky: failed, then passed alone"):
        if entries := sorted(set(journal.lines(name))):
            lines += ["", f"{title}:", *(f"  {entry}" for entry in entries)]
    results = journal.results()
    tests = Count(sum(each.passed for each in results), sum(each.failed for each in results))
    return "\n".join([*lines, "", str(tests)] if any(tests) else lines)
