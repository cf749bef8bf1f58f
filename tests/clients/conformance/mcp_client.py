"""An MCP client with `Auth`, which MCP's conformance suite starts.

mcp_client.py URL

The suite's server has a new URL each time, so tokens are minted for RESOURCE and sent to URL.
"""

import os
import sys

import anyio
from chancery import Auth
from mcp import Client


async def main() -> None:
    url = sys.argv[1]
    is_stateless = os.environ.get("MCP_CONFORMANCE_PROTOCOL_VERSION", "") >= "2026"
    auth = Auth(os.environ["RESOURCE"], origin=url)
    async with Client(url, auth=auth, mode="auto" if is_stateless else "legacy") as client:
        for tool in (await client.list_tools()).tools:
            print(await client.call_tool(tool.name, {"a": 1, "b": 2} if tool.name == "add_numbers" else {}))


anyio.run(main)
