"""Two real MCP servers, which note each call of a tool in `forwarded`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import uvicorn
from harness.certificates import CERTIFICATE, KEY
from mcp.server.mcpserver import MCPServer
from mcp.server.transport_security import TransportSecuritySettings
from starlette.applications import Starlette
from starlette.routing import Host

SERVERS = {host: MCPServer(host, log_level="WARNING") for host in ("events.test", "json.test")}


def note() -> str:
    with Path("forwarded").open("a") as file:
        file.write(".")
    return "done"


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


if __name__ == "__main__":
    app = Starlette(routes=list(map(mcp_host, SERVERS)), lifespan=lifespan)
    uvicorn.run(
        app, port=8443, ssl_certfile=CERTIFICATE, ssl_keyfile=KEY, log_level="warning", timeout_keep_alive=600
    )
