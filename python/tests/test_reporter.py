"""What is reported to `/calls`, and when. The workload agent is a fake."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import anyio
import httpx
import pytest
from fastapi import FastAPI, Request
from starlette.testclient import TestClient

from authority import wait_for
from chancery import _endpoint, _inspection, _reporter, caller, protect
from chancery._reporter import Call, Reporter
from fake_endpoint import Endpoint, accept_token, begin, line

URL = "https://bank.example"
TOKEN = {"authorization": "Bearer a"}


def test_rechecking_a_running_call_does_not_report_it_again(endpoint: Endpoint) -> None:
    app = FastAPI()

    def hang_up_once(connection: socket.socket, path: str) -> None:
        endpoint.answer = accept_token
        begin(connection)

    @app.post("/mcp")
    async def run(request: Request) -> None:
        await request.body()
        await anyio.to_thread.run_sync(
            wait_for, lambda: endpoint.calls() and len(endpoint.requests) == 2, "the report"
        )

    endpoint.answer = hang_up_once
    message = {"method": "tools/call", "params": {"name": "pay é", "arguments": {"pin": "1234"}}}
    with TestClient(protect(app, URL, socket=endpoint.path)) as client:
        assert client.post("/mcp?secret", json=message, headers=TOKEN).is_success
    (call,) = endpoint.calls()
    assert call.pop("time_ms")
    assert call == {"method": "tools/call", "tool": "pay??", "outcome": "accepted"}
    first, second = endpoint.requests
    assert "chancery-report: deferred" in first
    assert "chancery-report: none" in second


def test_a_refusal_after_the_report_is_reported_too(endpoint: Endpoint) -> None:
    app = FastAPI()

    def limited(connection: socket.socket, path: str) -> None:
        begin(connection, tool_calls=[{"tool": "read"}])
        connection.recv(1)

    @app.get("/")
    def run() -> None:
        wait_for(endpoint.calls, "the report")
        caller().check_tool("pay", {})

    endpoint.answer = limited
    with TestClient(protect(app, URL, socket=endpoint.path)) as client:
        assert client.get("/", headers=TOKEN).status_code == 403
    seen = [(call.get("tool"), call.get("reason")) for call in endpoint.calls()]
    assert seen == [(None, None), ("pay", "TOOL_CALL_NOT_ALLOWED")]


@pytest.mark.parametrize(("late", "tools"), [("client", ["pay"]), ("app", [None])])
def test_a_request_whose_body_arrives_late_is_reported_once(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch, late: str, tools: list[str | None]
) -> None:
    monkeypatch.setattr(_inspection, "UNREAD_SECONDS", 60)
    reporter = _reporter.reporter_for(_endpoint.Endpoint.at(endpoint.path))
    app = FastAPI()

    def let_time_pass(at: str) -> None:
        if at == late:
            reporter.flush(time.monotonic() + 120)

    @app.post("/")
    async def run(request: Request) -> None:
        let_time_pass("app")
        await request.body()

    async def body() -> AsyncIterator[bytes]:
        let_time_pass("client")
        yield b'{"method": "tools/call", "params": {"name": "pay"}}'

    async def post() -> None:
        transport = httpx.ASGITransport(protect(app, URL, socket=endpoint.path))
        async with httpx.AsyncClient(transport=transport, headers=TOKEN) as client:
            await client.post(URL, content=body(), headers={"content-type": "application/json"})

    anyio.run(post)
    reporter.flush()
    assert [call.get("tool") for call in endpoint.calls()] == tools


def test_a_handler_that_raises_stopped_gives_a_403(endpoint: Endpoint) -> None:
    connections: list[socket.socket] = []

    def remember(connection: socket.socket, path: str) -> None:
        connections.append(connection)
        accept_token(connection, path)

    app = FastAPI()

    @app.get("/")
    async def run() -> None:
        line(connections[0], {"active": False, "reason": "AGENT_REVOKED"})
        caller().check()

    endpoint.answer = remember
    client = TestClient(protect(app, URL, socket=endpoint.path))
    assert client.get("/", headers=TOKEN).status_code == 403


def test_reports_queue_while_the_workload_agent_is_down_and_overflow_is_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_reporter, "MAX_WAITING", 3000)
    reporter = Reporter(_endpoint.Endpoint.at(tmp_path / "late.sock"))
    for number in range(3005):
        reporter.add(Call(URL, f"{number // 20:1000}", "GET"))
    reporter.flush()
    endpoint = Endpoint(tmp_path / "late.sock")
    reporter.flush()
    endpoint.end()
    assert len(endpoint.calls()) == 3000
    assert sum(batch["dropped"] for batch in endpoint.reports) == 5
    assert max(len(json.dumps(batch)) for batch in endpoint.reports) <= 65536


@pytest.mark.parametrize("status", [404, 500])
def test_a_batch_is_never_sent_twice(endpoint: Endpoint, status: int) -> None:
    reporter = Reporter(_endpoint.Endpoint.at(endpoint.path))
    for endpoint.reports_status, method in ((status, "PUT"), (204, "GET")):
        reporter.add(Call(URL, "a", method))
        reporter.flush()
    assert [call["method"] for call in endpoint.calls()] == ["PUT", "GET"]
    assert endpoint.reports[-1]["dropped"] == 1


def test_a_batch_waits_for_a_workload_agent_that_is_starting(endpoint: Endpoint) -> None:
    reporter = Reporter(_endpoint.Endpoint.at(endpoint.path))
    endpoint.reports_status = 503
    reporter.add(Call(URL, "a", "PUT"))
    reporter.flush()
    endpoint.reports_status = 204
    reporter.flush()
    assert len(endpoint.reports) > 1
    assert endpoint.reports[-1] == endpoint.reports[0]


PROGRAM = """
import math, multiprocessing, sys
from chancery._endpoint import Endpoint
from chancery._reporter import Call, reporter_for

def report(method):
    call = Call("https://a.example", "a", method)
    call.due = math.inf
    reporter_for(Endpoint.at(sys.argv[1])).add(call)

report("PARENT")
worker = multiprocessing.get_context("fork").Process(target=report, args=["WORKER"])
worker.start()
worker.join()
"""


def test_a_process_and_its_fork_each_report_their_own_calls_at_exit(endpoint: Endpoint) -> None:
    command: list[Any] = [sys.executable, "-c", PROGRAM, endpoint.path]
    subprocess.run(command, check=True, timeout=120)
    assert [call["method"] for call in endpoint.calls()] == ["WORKER", "PARENT"]


def test_a_process_reports_its_calls_before_it_dies_of_sigterm(endpoint: Endpoint) -> None:
    program = PROGRAM + "import signal; signal.raise_signal(signal.SIGTERM); signal.pause()"
    command: list[Any] = [sys.executable, "-c", program, endpoint.path]
    assert subprocess.run(command, check=False, timeout=120).returncode == -signal.SIGTERM
    assert [call["method"] for call in endpoint.calls()] == ["WORKER", "PARENT"]


def test_sigterm_ends_a_process_that_holds_a_lock_of_the_threading_module(
    endpoint: Endpoint,
) -> None:
    """A new thread needs these locks, which `threading` holds as threads start and end."""
    program = f"""{PROGRAM}
import signal, threading
with threading._active_limbo_lock:
    with getattr(threading, "_shutdown_locks_lock", threading.Lock()):
        signal.raise_signal(signal.SIGTERM)
        signal.pause()
"""
    command: list[Any] = [sys.executable, "-c", program, endpoint.path]
    assert subprocess.run(command, check=False, timeout=60).returncode == -signal.SIGTERM
    assert [call["method"] for call in endpoint.calls()] == ["WORKER", "PARENT"]


def test_a_fork_handles_sigterm_only_once_it_has_calls_to_report(endpoint: Endpoint) -> None:
    """An inherited handler can miss the signal, and `Pool.terminate` then waits forever."""
    program = f"""
import os, signal
masks = []
os.register_at_fork(after_in_child=lambda: masks.append(blocked()))
def blocked():
    return signal.pthread_sigmask(signal.SIG_BLOCK, [])
{PROGRAM}
def work():
    assert signal.SIGTERM in masks[0], "a signal during the fork would be discarded"
    assert signal.SIGTERM not in blocked()
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    call = Call("https://a.example", "a", "TERMINATED")
    call.due = math.inf
    inherited.add(call)
    signal.raise_signal(signal.SIGTERM)
    signal.pause()

inherited = reporter_for(Endpoint.at(sys.argv[1]))
worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
assert worker.exitcode == -signal.SIGTERM
assert signal.SIGTERM not in blocked()
"""
    command: list[Any] = [sys.executable, "-c", program, endpoint.path]
    subprocess.run(command, check=True, timeout=120)
    assert [call["method"] for call in endpoint.calls()] == ["WORKER", "TERMINATED", "PARENT"]
