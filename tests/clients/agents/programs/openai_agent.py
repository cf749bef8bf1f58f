import asyncio
import os
import sys

from agents import Agent, Runner
from agents.mcp import MCPServerStdio


async def main(model: str, task: str) -> None:
    async with MCPServerStdio({"command": "issues-mcp", "env": dict(os.environ)}) as issues:
        result = await Runner.run(Agent(name="assistant", model=model, mcp_servers=[issues]), task)
        print(result.final_output)


asyncio.run(main(*sys.argv[1:]))
