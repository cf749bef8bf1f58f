"""A caller that crafts its own JSON-RPC cannot keep a tool running after a revocation."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from anyio.abc import TaskGroup

from chancery import _work, protect
from fake_endpoint import Endpoint, begin, line
from shop import mcp_server

URL = "http://127.0.0.1:8000/mcp"


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110
        await anyio.sleep(0.005)


class Exchange:
    """A request, and its response so far."""

    def __init__(self, body: bytes) -> None:
        self._unread = [{"type": "http.request", "body": body}]
        self.status = 0
        self.headers: dict[bytes, bytes] = {}
        self.body = b""
        self.hung_up = anyio.Event()
        self.ended = anyio.Event()

    async def receive(self) -> dict[str, Any]:
        if self._unread:
            return self._unread.pop()
        await self.hung_up.wait()
        return {"type": "http.disconnect"}

    async def send(self, message: Any) -> None:
        self.status = message.get("status", self.status)
        self.headers |= dict(message.get("headers", ()))
        self.body += message.get("body", b"")


class Session:
    """A protected MCP server, and a client of it."""

    def __init__(self, app: Any, socket_path: Path, tasks: TaskGroup, running: list[int]) -> None:
        self._server = app
        self._app = protect(self._serve, URL, socket=socket_path)
        self._tasks = tasks
        self.id = b""
        self.running = running
        """The ids of the calls of the tool `work` that have not ended."""
        self.is_blocked = False
        """As in SDK 1 while a client does not read its answers: no message gets through."""
        self.closes_streams = False
        """As when a server has its clients poll: a response ends before the answer."""

    async def _serve(self, scope: Any, receive: Any, send: Any) -> None:
        if self.is_blocked and scope["method"] == "POST":
            await anyio.sleep_forever()
        await self._server(scope, receive, send)
        if self.closes_streams:
            await send({"type": "http.response.body", "body": b""})

    def post(self, message: Any) -> Exchange:
        exchange = Exchange(json.dumps(message).encode())
        headers = [
            (b"host", b"127.0.0.1:8000"),
            (b"authorization", b"Bearer a"),
            (b"content-type", b"application/json"),
            (b"accept", b"application/json, text/event-stream"),
            *([(b"mcp-session-id", self.id)] if self.id else []),
        ]
        scope = {"type": "http", "method": "POST", "path": "/mcp", "query_string": b""}

        async def run() -> None:
            await self._app({**scope, "headers": headers}, exchange.receive, exchange.send)
            exchange.ended.set()

        self._tasks.start_soon(run)
        return exchange

    async def ask(self, message: Any) -> Exchange:
        exchange = self.post(message)
        await exchange.ended.wait()
        return exchange

    async def work(self, id: int, *, hangs_up: bool = False) -> Exchange:
        exchange = self.post(rpc("tools/call", id, name="work", arguments={"id": id}))
        await until(lambda: id in self.running)
        if hangs_up:
            exchange.hung_up.set()
            await exchange.ended.wait()
        return exchange


def rpc(method: str, id: object = None, **params: object) -> dict[str, Any]:
    message: dict[str, Any] = {"jsonrpc": "2.0", "method": method, "params": params}
    return message if id is None else message | {"id": id}


@asynccontextmanager
async def opened(socket_path: Path) -> AsyncIterator[Session]:
    running: list[int] = []
    mcp = mcp_server()

    async def work(id: int) -> str:
        running.append(id)
        try:
            await anyio.sleep_forever()
        finally:
            running.remove(id)
        return "done"

    mcp.tool()(work)
    app = mcp.streamable_http_app()
    async with mcp.session_manager.run(), anyio.create_task_group() as tasks:
        session = Session(app, socket_path, tasks, running)
        client = {"name": "test", "version": "1"}
        hello = rpc("initialize", 0, protocolVersion="2025-06-18", capabilities={})
        hello["params"]["clientInfo"] = client
        session.id = (await session.ask(hello)).headers[b"mcp-session-id"]
        await session.ask(rpc("notifications/initialized"))
        yield session
        tasks.cancel_scope.cancel()


Scenario = Callable[[Session, Callable[[], None]], Awaitable[None]]


def play(directory: Path, scenario: Scenario) -> None:
    """The scenario gets a function that revokes the tokens of all requests so far."""
    followed: list[threading.Event] = []

    def follow(connection: socket.socket, path: str) -> None:
        followed.append(revoked := threading.Event())
        begin(connection)
        revoked.wait()
        line(connection, {"active": False, "reason": "AGENT_REVOKED"})
        connection.recv(1)

    def revoke() -> None:
        for revoked in followed:
            revoked.set()

    async def run() -> None:
        with anyio.fail_after(30):
            async with opened(endpoint.path) as session:
                await scenario(session, revoke)

    endpoint = Endpoint(directory / "workload.sock")
    endpoint.answer = follow
    try:
        anyio.run(run)
    finally:
        revoke()
        endpoint.end()


@pytest.mark.parametrize("hangs_up", [False, True])
def test_reusing_a_call_id_does_not_evade_cancellation(tmp_path: Path, hangs_up: bool) -> None:
    async def scenario(session: Session, revoke: Callable[[], None]) -> None:
        await session.work(2, hangs_up=hangs_up)
        for id in (2, "2", " +2", 2.0):
            assert (await session.ask(rpc("ping", id))).status == 400
        assert (await session.ask([rpc("ping", 3), rpc("ping", 2)])).status == 400
        revoke()
        await until(lambda: not session.running)
        # The session serves a new token, and the id of an answered call is free.
        for _ in range(2):
            assert b'"result"' in (await session.ask(rpc("ping", 3))).body

    play(tmp_path, scenario)


def test_the_id_of_a_cancelled_call_stays_reserved(tmp_path: Path) -> None:
    async def scenario(session: Session, revoke: Callable[[], None]) -> None:
        call = await session.work(2)
        await session.ask(rpc("notifications/cancelled", requestId=2))
        await call.ended.wait()
        assert (await session.ask(rpc("ping", 2))).status == 400

    play(tmp_path, scenario)


def test_a_session_that_receives_no_cancellation_is_terminated(tmp_path: Path) -> None:
    async def scenario(session: Session, revoke: Callable[[], None]) -> None:
        await session.work(2, hangs_up=True)
        session.is_blocked = True
        revoke()
        await until(lambda: not session.running)

    play(tmp_path, scenario)


def test_a_call_is_still_monitored_after_its_stream_ends_unanswered(tmp_path: Path) -> None:
    async def scenario(session: Session, revoke: Callable[[], None]) -> None:
        session.closes_streams = True
        call = await session.work(2, hangs_up=True)
        assert b'"result"' not in call.body
        revoke()
        await until(lambda: not session.running)

    play(tmp_path, scenario)


def test_calls_beyond_the_limit_cancel_the_oldest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_work, "MAX_DETACHED", 1)

    async def scenario(session: Session, revoke: Callable[[], None]) -> None:
        await session.work(2, hangs_up=True)
        await session.work(3, hangs_up=True)
        await until(lambda: session.running == [3])
        revoke()
        await until(lambda: not session.running)

    play(tmp_path, scenario)
