"""The service of the tests: an MCP server and ordinary routes behind `chancery.protect`."""

from __future__ import annotations

import json
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import anyio
import httpx
from starlette.requests import Request
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route, WebSocketRoute
from starlette.websockets import WebSocket

from chancery import caller, protect

if TYPE_CHECKING:
    from authority import Endpoint, Process

payments: defaultdict[str, int] = defaultdict(int)
ended: defaultdict[str, int] = defaultdict(int)


async def pay(times: int) -> str:
    """Pay again and again."""
    who = caller().subject
    print(who, "pays")
    try:
        for _ in range(times):
            payments[who] += 1
            await anyio.sleep(0.05)
    finally:
        ended[who] += 1
    return "paid"


def pay_blocking(times: int) -> str:
    """Pay without ever letting the event loop run."""
    who = caller()
    print(who.subject, "pays")
    try:
        for _ in range(times):
            who.check()
            payments[who.subject] += 1
            time.sleep(0.05)
    finally:
        ended[who.subject] += 1
    return "paid"


def who() -> str:
    """Return the caller's identity."""
    return caller().subject


async def journal(request: Request) -> JSONResponse:
    return JSONResponse({"payments": payments, "ended": ended})


async def read(request: Request) -> JSONResponse:
    size = len(await request.body())
    return JSONResponse({"caller": caller().subject, "jti": caller().claims["jti"], "size": size})


async def stream(request: Request) -> StreamingResponse:
    async def lines() -> AsyncIterator[str]:
        for number in range(10_000):
            yield f"{number}\n"
            await anyio.sleep(0.02)

    return StreamingResponse(lines())


async def slow(request: Request) -> JSONResponse:
    return JSONResponse(await pay(10_000))


async def spend(request: Request) -> JSONResponse:
    arguments = await request.json()
    caller().check_tool("pay.send", arguments)
    return JSONResponse("spent")


async def chat(socket: WebSocket) -> None:
    await socket.accept()
    await socket.send_text(caller().subject)
    await socket.close()


def mcp_server() -> Any:
    """An MCP server for whichever major version of the SDK is installed."""
    try:
        from mcp.server.fastmcp import FastMCP as Server
    except ImportError:
        from mcp.server import MCPServer as Server  # type: ignore[attr-defined, no-redef]
    return Server("shop")


def app(url: str) -> Any:
    mcp = mcp_server()
    for tool in (pay, pay_blocking, who):
        mcp.tool()(tool)
    starlette = mcp.streamable_http_app()
    starlette.router.routes += [
        Route("/journal", journal),
        Route("/read", read, methods=["GET", "POST"]),
        Route("/stream", stream),
        Route("/slow", slow),
        Route("/spend", spend, methods=["POST"]),
        WebSocketRoute("/chat", chat),
    ]
    return protect(starlette, url, "tools:call", public=["/journal"])


class Shop:
    """A handle to the running test service."""

    def __init__(self, url: str, process: Process, endpoint: Endpoint) -> None:
        self.url = url
        self.origin = url.removesuffix("/mcp")
        self.process = process
        self.endpoint = endpoint

    def journal(self, of: str) -> tuple[int, int]:
        """How often an agent has paid, and how many of its calls have ended."""
        said = json.loads(httpx.get(f"{self.origin}/journal", timeout=30).text)
        who = f"spiffe://dev.internal/{of}"
        return said["payments"].get(who, 0), said["ended"].get(who, 0)


if __name__ == "__main__":
    import uvicorn

    uvicorn.run(app(sys.argv[1]), host="127.0.0.1", port=urlsplit(sys.argv[1]).port or 80)
