"""Test fixtures: a real node, a service, and agents with their own workload agents.

CHANCERY_BIN names the binary (default: the workspace's debug build). CHANCERY_ENDPOINT names a
replacement for `chancery workload`, which takes the arguments `SOCKET PROFILE…`.
"""

from __future__ import annotations

import json
import os
import random
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

ROOT = Path(__file__).parents[2]
CHANCERY = os.environ.get("CHANCERY_BIN") or str(ROOT / "target/optimized/debug/chancery")
# Below the ports that Linux gives to outgoing connections and to listeners on port 0.
PORTS = range(20_000, 32_000)


def free_port() -> int:
    """A free port that no other test gets while this process runs.

    See tests/harness/support/src/lease.rs.
    """
    for port in random.SystemRandom().sample(PORTS, 100):
        with (
            suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as lease,
            socket.socket() as probe,
        ):
            lease.bind(f"\0chancery-tests/port/{port}")
            probe.bind(("127.0.0.1", port))
            lease.detach()
            return port
    raise AssertionError("no port is free")


def wait_for(condition: Callable[[], object], what: str, seconds: float = 180) -> None:
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, f"{what} did not happen in {seconds} s"
        time.sleep(0.02)


@contextmanager
def served(app: Any, url: str) -> Iterator[None]:
    """Serves an app at the port of `url`, in a thread."""
    import uvicorn  # Not at the top: grpc_examples.py runs with only the standard library.

    port = urlsplit(url).port or 80
    config = uvicorn.Config(app, port=port, log_level="warning", timeout_graceful_shutdown=1)
    server = uvicorn.Server(config)
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    wait_for(lambda: server.started or not thread.is_alive(), "the start of a server")
    try:
        yield
    finally:
        server.should_exit = True
        thread.join()


class Process:
    """A child process and its captured output."""

    def __init__(self, *command: str, env: dict[str, str] | None = None, ready: str = "") -> None:
        self.output: list[str] = []
        self._process = subprocess.Popen(
            command,
            env=os.environ | (env or {}),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        if ready:
            wait_for(lambda: self.printed(ready) or self._process.poll() is not None, ready)
            if not self.printed(ready):
                self.wait()
            assert self.printed(ready), "".join(self.output)

    def _read(self) -> None:
        assert self._process.stdout is not None
        self.output.extend(self._process.stdout)

    def printed(self, text: str) -> bool:
        return any(text in line for line in list(self.output))

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def wait(self) -> None:
        """Waits until the process has ended and its output has been read."""
        wait_for(lambda: self._process.poll() is not None, "the end of a process")
        # A child of the process may keep the pipe open.
        self._reader.join(timeout=10)

    def terminate(self) -> None:
        """Sends SIGTERM, so that the process can stop its own children first."""
        self._process.terminate()
        self.wait()

    def end(self) -> None:
        self._process.kill()
        self._process.wait()


class Authority:
    """One node on loopback, and a service that is registered for `url`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.url = f"http://127.0.0.1:{free_port()}/mcp"
        ports = [f"--{name}-port={free_port()}" for name in ("api", "peer", "admin")]
        self.node = Process(CHANCERY, "dev", str(directory / "c"), *ports, ready="Ctrl-C ends it")
        self.run("owner", "add", "payments")
        self.service("service", self.url)

    def service(self, name: str, url: str) -> Path:
        """The profile of a new service."""
        profile = self.directory / name
        self.run("service", "key", str(profile))
        key = str(profile / "identity.pub")
        self.run("service", "add", name, "--audience", url, "--public-key", key)
        return profile

    def run(self, *command: str) -> str:
        done = subprocess.run(
            [CHANCERY, *command],
            env=os.environ | {"CHANCERY_PROFILE": str(self.directory / "c/profile")},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"chancery {command}: {done.stderr}"
        return done.stdout

    def calls(self, *filters: str) -> list[dict[str, Any]]:
        """The entries of the call log."""
        printed = self.run("calls", *filters, "--each", "--limit=0", "--output=json")
        listed: list[dict[str, Any]] = json.loads(printed)
        return listed

    @contextmanager
    def site(self, name: str, path: str = "") -> Iterator[tuple[str, Path]]:
        """The URL of a new service, and the socket of its workload agent."""
        url = f"http://127.0.0.1:{free_port()}{path}"
        endpoint = Endpoint(self.directory / f"{name}.sock", self.service(name, url))
        try:
            yield url, endpoint.path
        finally:
            endpoint.end()

    def agent(self, name: str, grant: str) -> Agent:
        profile = self.directory / name
        self.run("agent", "key", str(profile))
        key = str(profile / "identity.pub")
        self.run(
            "agent", "register", name, "--owner=payments", "--public-key", key, "--grant", grant
        )
        return Agent(self, name, profile)


class Endpoint:
    """A workload agent that serves the given profiles."""

    def __init__(self, path: Path, *profiles: Path) -> None:
        path.parent.mkdir(exist_ok=True)
        self.path = path
        self._profiles = [str(profile) for profile in profiles]
        self.start()

    def start(self) -> None:
        if program := os.environ.get("CHANCERY_ENDPOINT"):
            command = [program, str(self.path), *self._profiles]
        else:
            command = [CHANCERY, "workload", *self._profiles, "--socket", str(self.path)]
        self.process = Process(*command)
        wait_for(self._answers, f"an endpoint at {self.path}")

    def _answers(self) -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(self.path)) == 0

    def end(self) -> None:
        self.process.end()


class Agent:
    def __init__(self, authority: Authority, name: str, profile: Path) -> None:
        self._authority = authority
        self.name = name
        self.url = authority.url
        self.endpoint = Endpoint(authority.directory / "Büro Süd" / f"{name}.sock", profile)

    def suspend(self) -> None:
        """Suspends the agent, and waits until every verifier enforces that."""
        until = ("--reason=test", "--until=verifiers")
        self._authority.run("suspend", "agent", self.name, *until)

    def revoke(self) -> None:
        """Revokes all of the agent's tokens. It can still mint new ones."""
        self._authority.run("revoke", "agent", self.name, "--reason=test", "--until=verifiers")
