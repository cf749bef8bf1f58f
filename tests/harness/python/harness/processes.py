"""Runs commands and servers, and waits for conditions."""

import os
import shlex
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

TIMEOUT = int(os.environ.get("TIMEOUT", "300"))
# The latest server of each name. Its output is in NAME.log.
servers: dict[str, subprocess.Popen[bytes]] = {}


def run(command: str, stdin: str = "", *, check: bool = True) -> str:
    """Returns the output of a shell command. Without `check` it may fail, and its errors are included."""
    done = subprocess.run(command, shell=True, input=stdin, capture_output=True, text=True, timeout=TIMEOUT)
    assert not (check and done.returncode), f"`{command}` failed: {done.stdout}{done.stderr}"
    return done.stdout if check else done.stdout + done.stderr


def process_parents() -> dict[int, int]:
    """The parent of each live process in this PID namespace."""
    parents = {}
    # A pattern that included `/stat` would raise ProcessLookupError when a process exits meanwhile.
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            state, parent = (process / "stat").read_text().rpartition(")")[2].split()[:2]
            if state != "Z":
                parents[int(process.name)] = int(parent)
    return parents


def eventually(condition: Callable[[], object]) -> bool:
    """Whether the condition holds before the timeout."""
    deadline, pause = time.monotonic() + TIMEOUT, 0.02
    while not (holds := condition()) and time.monotonic() < deadline:
        time.sleep(pause)
        pause = min(2 * pause, 0.2)
    return bool(holds)


def until(what: str, condition: Callable[[], object]) -> None:
    assert eventually(condition), f"timed out waiting until {what}"


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def serve(name: str, command: str, ready: int | str) -> None:
    """Starts a server, and waits until it listens on the port `ready`, or has printed that text."""
    log = Path(f"{name}.log")
    with log.open("a") as file:
        server = servers[name] = subprocess.Popen(shlex.split(command), stdout=file, stderr=file)

    def has_started() -> bool:
        assert server.poll() is None, f"{name} has exited: {log.read_text()}"
        return listens(ready) if isinstance(ready, int) else ready in log.read_text()

    until(f"{name} had started", has_started)
