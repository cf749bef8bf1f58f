"""An MCP server and its client, neither of which has a workload agent."""

from __future__ import annotations

import importlib

import anyio
import pytest

from authority import Authority, free_port, served, wait_for
from chancery import Auth, Cluster, Stopped, caller, protect
from test_mcp import IS_SDK_1, MODES, connected


@pytest.mark.parametrize("mode", MODES)
def test_each_tool_call_is_logged_once_and_a_suspension_cancels_it(
    authority: Authority, mode: str
) -> None:
    port = free_port()
    name, url = f"mcp-direct-{port}", f"http://127.0.0.1:{port}/mcp"
    sdk = importlib.import_module("mcp.server.fastmcp" if IS_SDK_1 else "mcp.server")
    server = (sdk.FastMCP if IS_SDK_1 else sdk.MCPServer)("bank")
    cancelled: list[bool] = []

    async def pay() -> str:
        return caller().subject

    async def wait() -> None:
        try:
            await anyio.to_thread.run_sync(authority.run, "stop", name)
            await anyio.sleep_forever()
        finally:
            cancelled.append(True)

    server.add_tool(pay)
    server.add_tool(wait)
    cluster = Cluster(profile=authority.service(f"{name}-service", url))
    authority.agent(name, f"{url} tools:call").endpoint.end()
    auth = Auth(url, cluster=Cluster(profile=authority.directory / name))

    async def converse() -> None:
        async with auth.detect_stop(), connected(url, mode, auth) as call:
            assert (await call("pay", {})).content[0].text.endswith(name)
            await call("wait", {})

    def tools() -> list[str]:
        return sorted(it["tool"] for it in authority.calls(name) if it.get("tool"))

    with served(protect(server.streamable_http_app(), url, cluster=cluster), url):
        with pytest.raises(Stopped):
            anyio.run(converse)
        wait_for(lambda: cancelled and "wait" in tools(), "the cancellation and its record")
    assert tools() == ["pay", "wait"]
