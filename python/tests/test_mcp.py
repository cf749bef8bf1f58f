"""MCP clients and servers, with whichever major version of the SDK is installed."""

from __future__ import annotations

import multiprocessing
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any

import anyio
import mcp
import pytest
from mcp.client.sse import sse_client

from authority import Agent, wait_for
from chancery import Auth
from shop import Shop

Call = Callable[[str, dict[str, Any]], Awaitable[Any]]
IS_SDK_1 = not hasattr(mcp, "Client")
MODES = ["session"] if IS_SDK_1 else ["session", "stateless"]


@asynccontextmanager
async def connected(url: str, mode: str, auth: Auth | None = None) -> AsyncIterator[Call]:
    """Yields a function that calls tools, in a session or statelessly (protocol 2026-07-28)."""
    auth = auth or Auth(url)
    if mode == "sse":
        async with sse_client(url, auth=auth) as streams, mcp.ClientSession(*streams) as session:
            await session.initialize()
            yield session.call_tool
    elif IS_SDK_1:
        import httpx
        from mcp.client.streamable_http import streamable_http_client

        async with (
            httpx.AsyncClient(auth=auth, timeout=60) as http,
            streamable_http_client(url, http_client=http) as (read, write, _),
            mcp.ClientSession(read, write) as session,
        ):
            await session.initialize()
            yield session.call_tool
    else:
        how = "legacy" if mode == "session" else "auto"
        connect: Any = vars(mcp)["Client"]
        async with connect(url, auth=auth, mode=how) as client:
            yield client.call_tool


def call(url: str, mode: str, tool: str, times: int | None = None) -> str:
    """Call a tool, and return its text or the error."""

    async def run() -> str:
        with anyio.fail_after(120):
            return await ask()

    async def ask() -> str:
        async with connected(url, mode) as call_tool:
            answer = await call_tool(tool, {} if times is None else {"times": times})
            return str(answer.content[0].text)

    try:
        return anyio.run(run)
    except BaseException as error:
        while inner := getattr(error, "exceptions", None):
            error = inner[0]
        return f"{type(error).__name__}: {error}"


@pytest.mark.parametrize("mode", MODES)
def test_a_tool_knows_its_caller(shop: Shop, agent: Agent, mode: str) -> None:
    assert call(shop.url, mode, "who") == f"spiffe://dev.internal/{agent.name}"


@pytest.mark.parametrize("mode", MODES)
def test_a_session_outlives_many_tokens(shop: Shop, agent: Agent, mode: str) -> None:
    """Tokens last two seconds. Work that began with a valid token continues after it expires."""
    assert call(shop.url, mode, "pay", 80) == "paid"


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("tool", ["pay", "pay_blocking"])
def test_a_call_stops_when_its_agent_is_suspended(
    shop: Shop, agent: Agent, mode: str, tool: str
) -> None:
    with ThreadPoolExecutor() as threads:
        answer = threads.submit(call, shop.url, mode, tool, 400)
        # A tool that blocks the event loop of the service keeps it from answering anything else.
        wait_for(lambda: shop.process.printed(f"{agent.name} pays"), "a payment")
        agent.suspend()
        before, _ = shop.journal(agent.name)
        assert "paid" not in answer.result()
    paid, ended = shop.journal(agent.name)
    assert ended == 1
    assert paid < min(before + 5, 400)


@pytest.mark.parametrize("mode", MODES)
def test_a_call_stops_although_its_client_is_dead(shop: Shop, agent: Agent, mode: str) -> None:
    """In a session, a tool runs on after its client has hung up."""
    client = multiprocessing.get_context("spawn").Process(
        target=call, args=(shop.url, mode, "pay", 10_000)
    )
    client.start()
    wait_for(lambda: shop.journal(agent.name)[0] > 2, "a payment")
    assert client.pid
    os.kill(client.pid, signal.SIGKILL)
    client.join()
    agent.suspend()
    before, _ = shop.journal(agent.name)
    wait_for(lambda: shop.journal(agent.name)[1] == 1, "the end of the payments")
    assert shop.journal(agent.name)[0] < before + 5
