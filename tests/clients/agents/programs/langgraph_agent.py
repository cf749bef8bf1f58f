import asyncio
import os
import sys

from fastmcp.client.transports import StdioTransport
from langchain.agents import create_agent
from langchain.mcp import MCPAdapter


async def main(model: str, task: str) -> None:
    async with MCPAdapter(StdioTransport("issues-mcp", [], env=dict(os.environ))) as issues:
        agent = create_agent(model, await issues.list_tools())
        prompt = {"role": "user", "content": task}
        async for chunk in agent.astream({"messages": [prompt]}, stream_mode="messages", version="v2"):
            if chunk["type"] == "messages":
                print(chunk["data"][0].text, end="")


asyncio.run(main(*sys.argv[1:]))
