"""The MCP SDK: a tool call, two refusals, and another call in the same session."""

import asyncio

from mcp import Client, MCPError


async def main() -> None:
    async with Client("https://mcp.test/mcp") as client:
        assert [tool.name for tool in (await client.list_tools()).tools] == ["search"]
        for tool, arguments in ("search", {"limit": 11}), ("erase", {}):
            try:
                await client.call_tool(tool, arguments)
            except MCPError as error:
                print(error)
            else:
                raise AssertionError(f"{tool} was not refused")
        result = await client.call_tool("search", {"limit": 3})
        assert result.structured_content == {"result": "3 pages"}, result


asyncio.run(main())
