"""Two real MCP servers, and a stand-in for the other APIs that notes each call in `forwarded`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import uvicorn
from fixtures import SECRET
from mcp.server.mcpserver import MCPServer
from mcp.server.transport_security import TransportSecuritySettings
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Host, Route, WebSocketRoute
from starlette.websockets import WebSocket

# Enough for every SDK's parser.
ANSWER = {
    "ok": True,
    "data": [{"embedding": [0.5]}],
    "file_id": "F1",
    "files": [{"id": "F1"}],
    "upload_url": "https://slack.com/upload/v1/a",
}
SERVERS = {host: MCPServer(host, log_level="WARNING") for host in ("events.test", "json.test")}


def note() -> str:
    with Path("forwarded").open("a") as file:
        file.write(".")
    return "done"


async def answer(request: Request) -> Response:
    await request.body()
    note()
    if not any(SECRET in value for value in request.headers.values()):
        return PlainTextResponse("no key", 401)
    return JSONResponse(ANSWER)


async def responses(socket: WebSocket) -> None:
    await socket.accept()
    async for _ in socket.iter_text():
        note()
        await socket.send_json({"type": "response.completed", "response": {}})


def mcp_host(host: str) -> Host:
    for name in "search", "erase", "fetch":
        SERVERS[host].add_tool(note, name=name)
    security = TransportSecuritySettings(allowed_hosts=[host])
    return Host(
        host,
        SERVERS[host].streamable_http_app(transport_security=security, json_response=host == "json.test"),
    )


@asynccontextmanager
async def lifespan(_: Starlette) -> AsyncIterator[None]:
    async with SERVERS["events.test"].session_manager.run(), SERVERS["json.test"].session_manager.run():
        yield


routes = [
    *map(mcp_host, SERVERS),
    WebSocketRoute("/{path:path}", responses),
    Route("/{path:path}", answer, methods=["GET", "POST"]),
]
app = Starlette(routes=routes, lifespan=lifespan)
uvicorn.run(
    app,
    port=8443,
    ssl_certfile="apis.pem",
    ssl_keyfile="apis.key",
    log_level="warning",
    timeout_keep_alive=600,
)
