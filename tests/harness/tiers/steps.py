#!/usr/bin/env python3
"""Runs make targets as timed steps, then prints their times and one count of the tests.

usage: steps.py WORD…

  TARGET        runs the target; variables may follow in the same word, as in 'test-unit CRATE=wire'
  beside:A,B    runs A, then B, in the background; the output of each is printed when it ends
  idle:A,B      the same at the lowest priority, for work that has no deadlines
  wait          waits for the background; implied at the end
  keep-going    later steps run even if one of them fails

No step starts after one has failed, except after `keep-going` or if make was given -k. A step that has
succeeded is not repeated. A step that exceeds its timeout is killed, and fails. STEP_TIMEOUT, such as 5h,
replaces every step's timeout.

A step may run this script again. Its steps then join the outer run, which ignores their `keep-going`.
"""

from __future__ import annotations

import os
import re
import select
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import incremental
from counts import count
from journal import Journal, Result, clock
from report import report

SILENCE_SECONDS = 30
# Several times what each step takes on two busy cores.
TIMEOUTS = dict.fromkeys(
    ["handbook", "suite-python", "suite-typescript", "suite-go", "suite-java", "test-docs"], "30m"
) | dict.fromkeys(["test-unit", "test-e2e", "test-load"], "60m")
DEFAULT_TIMEOUT = "120m"


def seconds(duration: str) -> float:
    """Parses a duration such as 90s, 30m or 5h."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)([smh]?)", duration)
    if found is None:
        sys.exit(f"STEP_TIMEOUT is {duration!r}: write a duration such as 90s, 30m or 5h")
    return float(found[1]) * {"m": 60, "h": 3600}.get(found[2], 1)


def process_tree(pid: int) -> list[int]:
    """A process and its descendants."""
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parent = int(stat.read_bytes().rpartition(b") ")[2].split()[1])
            children.setdefault(parent, []).append(int(stat.parent.name))
    tree = [pid]
    for each in tree:
        tree.extend(children.get(each, []))
    return tree


def signal_all(processes: list[int], number: int) -> None:
    for pid in processes:
        with suppress(OSError):
            os.kill(pid, number)


class Run:
    """Runs the steps that one invocation of this script was given, and tracks their state."""

    def __init__(self, journal: Journal, keeps_going: bool) -> None:
        self.journal = journal
        self.keeps_going = keeps_going
        self.has_failed = False
        # The signal that has interrupted the run, or 0.
        self.interruption = 0
        self.lanes: list[threading.Thread] = []
        # The start time of each running step.
        self.running: dict[str, float] = {}
        self.last_output = time.monotonic()
        self.output_lock = threading.Lock()

    def write(self, output: bytes) -> None:
        with self.output_lock:
            # Handle a broken pipe, because the reader of standard output may exit early, as in
            # `make test | head`.
            try:
                sys.stdout.buffer.write(output)
                sys.stdout.buffer.flush()
            except BrokenPipeError:
                self.interruption = signal.SIGTERM
            self.last_output = time.monotonic()

    def say(self, line: str) -> None:
        self.write(f"{line}\n".encode())

    def show_progress(self) -> None:
        now = time.monotonic()
        if now - self.last_output >= SILENCE_SECONDS:
            steps = [each for each in list(self.running.items()) if not self.journal.is_group(each[0])]
            if steps:
                self.say("... " + ", ".join(f"{name} ({clock(now - began)})" for name, began in steps))

    def make(self, word: str, niceness: int, show: Callable[[bytes], None]) -> tuple[str, float, str]:
        """Runs make, and returns the verdict, the CPU time and the output."""
        name = word.split()[0]
        timeout = os.environ.get("STEP_TIMEOUT") or TIMEOUTS.get(name, DEFAULT_TIMEOUT)
        deadline = time.monotonic() + seconds(timeout)
        made = [f"--old-file={each}" for each in self.journal.succeeded()]
        command = ["nice", "-n", str(niceness), "make", "--no-print-directory", *made, *shlex.split(word)]
        environment = {**os.environ, **self.journal.environment(name), "PYTHONUNBUFFERED": "1"}
        output = bytearray()
        doomed: list[int] = []
        with subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ) as process:
            assert process.stdout is not None
            pipe = process.stdout.fileno()

            def forward(wait: float) -> bool:
                chunk = os.read(pipe, 1 << 20) if select.select([pipe], [], [], wait)[0] else b""
                output.extend(chunk)
                if chunk:
                    show(chunk)
                return bool(chunk)

            # Wait for make to exit, not for the end of its output: a leftover process may keep the pipe open.
            while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
                if not forward(0.2):
                    time.sleep(0.02)
                self.show_progress()
                # A group (a step that runs other steps) has no timeout, because each of its steps has one.
                is_late = time.monotonic() > deadline and (bool(doomed) or not self.journal.is_group(name))
                if is_late or (self.interruption and not doomed):
                    number = signal.SIGKILL if doomed else self.interruption or signal.SIGTERM
                    doomed += process_tree(process.pid)
                    # Do not forward SIGINT: the terminal has already sent it, and a second one makes test
                    # runners abort.
                    if number != signal.SIGINT:
                        signal_all(doomed, number)
                    deadline = time.monotonic() + 10
            process.returncode = os.waitstatus_to_exitcode(ended[1])
            forward(0)
        verdict = "ok" if process.returncode == 0 else "FAILED"
        signal_all(doomed, signal.SIGKILL)
        if self.interruption:
            verdict = "INTERRUPTED"
        elif doomed:
            show(f"{name} did not finish within {timeout}; set STEP_TIMEOUT to allow more\n".encode())
            verdict = "TIMEOUT"
        return verdict, ended[2].ru_utime + ended[2].ru_stime, output.decode(errors="replace")

    def step(self, word: str, niceness: int = 0, is_background: bool = False) -> None:
        name = word.split()[0]
        if self.interruption or (self.has_failed and not self.keeps_going):
            return
        if word in self.journal.succeeded():
            return
        self.say(f"==> {word}" + (" (in the background)" if is_background else ""))
        began = time.time()
        self.running[name] = time.monotonic()
        held: list[bytes] = []
        show = held.append if is_background else self.write
        verdict, cpu, output = self.make(word, niceness, show)
        is_group = self.journal.is_group(name)
        # Retry after a compiler crash only if no test has run, because a retry could hide a test's failure.
        is_untested = not is_group and not any(count(output))
        if verdict == "FAILED" and is_untested and incremental.discard_after_crash(output):
            show(f"the compiler crashed: running {name} again without that incremental cache\n".encode())
            verdict, more_cpu, output = self.make(word, niceness, show)
            cpu += more_cpu
        wall = time.monotonic() - self.running.pop(name)
        self.has_failed |= verdict != "ok"
        tests = count("" if is_group else output)
        # If a step failed but reported no failed test, count the step itself as one failure. Skip this for a
        # group (a step that runs other steps) if a failure has already been counted.
        is_counted = tests.failed or (is_group and self.journal.has_failure())
        if verdict in ("FAILED", "TIMEOUT") and not is_counted:
            tests = tests._replace(failed=1)
        self.journal.add(Result(word, verdict, began, wall, cpu, tests.passed, tests.failed, is_group))
        counted = f" ({tests})" if tests.passed else ""
        self.write(b"".join(held) + f"<== {name}: {verdict} after {wall:.0f} s{counted}\n".encode())

    def lane(self, words: list[str], niceness: int) -> None:
        def run() -> None:
            try:
                for word in words:
                    self.step(word, niceness, is_background=True)
            except BaseException:
                self.has_failed = True
                raise

        self.lanes.append(threading.Thread(target=run))
        self.lanes[-1].start()

    def wait(self) -> None:
        while self.lanes:
            self.lanes.pop().join()


def run_steps(journal: Journal, words: list[str], is_outermost: bool) -> int:
    # Make puts its single-letter options into the first word.
    options = re.match(r"[a-zA-Z]*(?= |$)", os.environ.get("MAKEFLAGS", ""))
    run = Run(journal, keeps_going=options is not None and "k" in options[0])
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda received, _: setattr(run, "interruption", received))
    for word in words:
        kind, _, lane = word.partition(":")
        if kind in ("beside", "idle"):
            run.lane(lane.split(","), 19 if kind == "idle" else 0)
        elif word == "wait":
            run.wait()
        elif word == "keep-going":
            run.keeps_going |= is_outermost and not run.has_failed
        else:
            run.step(word)
    run.wait()
    return 130 if run.interruption else int(run.has_failed)


def main(words: list[str]) -> int:
    seconds(os.environ.get("STEP_TIMEOUT") or DEFAULT_TIMEOUT)
    outer = Journal.join()
    if outer is not None:
        return run_steps(outer, words, is_outermost=False)
    with tempfile.TemporaryDirectory() as directory:
        journal, began = Journal(Path(directory)), time.time()
        code = run_steps(journal, words, is_outermost=True)
        with suppress(BrokenPipeError):
            print(report(journal, began, is_interrupted=code == 130), flush=True)
        return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
