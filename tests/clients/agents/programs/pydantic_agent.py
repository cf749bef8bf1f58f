import os
import sys

from fastmcp.client.transports import StdioTransport
from pydantic_ai import Agent
from pydantic_ai.mcp import MCPToolset

model, task = sys.argv[1:]
issues = MCPToolset(StdioTransport("issues-mcp", [], env=dict(os.environ)))
print(Agent(model, toolsets=[issues]).run_sync(task).output)
