"""The MCP client of docs/python.md. It needs version 2 of the MCP SDK."""

# Types are checked with version 1 of the SDK, which has no Client.
# mypy: disable-error-code="attr-defined"

import asyncio

import mcp

from chancery import Auth, Stopped

url = "http://localhost:8000/mcp"


async def main() -> None:
    auth = Auth(url)
    try:
        async with auth.detect_stop(), mcp.Client(url, auth=auth) as client:
            await client.call_tool("pay_all", {"invoices": ["invoice-0"]})
    except Stopped as stop:
        print("stopped:", stop.reason)


asyncio.run(main())
