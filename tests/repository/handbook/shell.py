"""A shell that runs a page's commands in sequence."""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import subprocess
import threading
import time
from dataclasses import dataclass
from pathlib import Path

# The timeout of one command. It allows for a machine that is busy with other tests.
LIMIT_SECONDS = 120
END = "end-of-the-command"


@dataclass(frozen=True)
class Answer:
    """A command's exit code (None after a timeout), and its combined stdout and stderr."""

    code: int | None
    printed: list[str]


def _processes_in(session: int) -> list[int]:
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(ProcessLookupError):
            if os.getsid(int(entry.name)) == session:
                found.append(int(entry.name))
    return found


def _kill_and_wait(pid: int) -> None:
    """Kills a process that may not be a child, and returns when its last thread has exited."""
    # This polls, because some builds of Python have no `os.pidfd_open`.
    deadline = time.monotonic() + LIMIT_SECONDS
    with contextlib.suppress(ProcessLookupError, FileNotFoundError):
        os.kill(pid, signal.SIGKILL)
        while time.monotonic() < deadline:
            status = Path(f"/proc/{pid}/status").read_text()
            if "\nState:\tZ" in status and "\nThreads:\t1\n" in status:
                return
            time.sleep(0.01)


class Shell:
    """A bash process. Leaving the context kills every process in its session."""

    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        self._bash = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def __enter__(self) -> Shell:
        return self

    def __exit__(self, *_: object) -> None:
        self._kill()
        # The nodes of `chancery dev` are in other process groups, and the next page needs their ports.
        for pid in _processes_in(self._bash.pid):
            _kill_and_wait(pid)
        self._bash.wait()

    def run(self, command: str) -> Answer:
        """Runs a command. Its variables and background jobs remain for later commands."""
        assert self._bash.stdin is not None
        assert self._bash.stdout is not None
        self._bash.stdin.write(f"eval {shlex.quote(command)} </dev/null\nprintf '\\n%s %d\\n' {END} $?\n")
        self._bash.stdin.flush()
        limit = threading.Timer(LIMIT_SECONDS, self._kill)
        limit.start()
        printed: list[str] = []
        try:
            for line in self._bash.stdout:
                if line.startswith(END):
                    # Drop the empty line that the newline before the end marker produced.
                    if not printed[-1]:
                        printed.pop()
                    return Answer(int(line.split()[1]), printed)
                printed.append(line.rstrip("\n"))
        finally:
            limit.cancel()
        return Answer(None, printed)

    def _kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._bash.pid, signal.SIGKILL)
