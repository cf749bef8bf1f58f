#!/usr/bin/python3
# The distribution's Python uses the system's CA bundle, which a sandbox extends. Conda's has its own bundle.
"""An MCP server with one tool. As a program it uses stdio, and its tool calls GitHub with GITHUB_TOKEN."""

import json
import os
import sys
from collections.abc import Callable
from typing import Any


def respond(request: dict[str, Any], tool: str, call: Callable[[], str]) -> dict[str, Any]:
    """The response to a JSON-RPC request."""
    response = {"jsonrpc": "2.0", "id": request["id"]}
    schema = {"type": "object", "properties": {"query": {"type": "string"}}, "required": ["query"]}
    results: dict[str, object] = {
        "initialize": {
            "protocolVersion": "2025-06-18",
            "capabilities": {"tools": {}, "prompts": {}, "resources": {}},
            "serverInfo": {"name": tool, "version": "1"},
        },
        "ping": {},
        "prompts/list": {"prompts": []},
        "resources/list": {"resources": []},
        "resources/templates/list": {"resourceTemplates": []},
        "tools/list": {"tools": [{"name": tool, "description": tool, "inputSchema": schema}]},
    }
    if request["method"] == "tools/call":
        return response | {"result": {"content": [{"type": "text", "text": call()}]}}
    if request["method"] in results:
        return response | {"result": results[request["method"]]}
    return response | {"error": {"code": -32601, "message": "Method not found"}}


def list_issues() -> str:
    # Imported late, because clients allow a server little time to start.
    from urllib.request import Request, urlopen

    headers = {"Authorization": "Bearer " + os.environ["GITHUB_TOKEN"]}
    with urlopen(Request("https://api.github.com/repos/acme/app/issues", headers=headers)) as response:
        return str(response.read().decode())


if __name__ == "__main__":
    for message in map(json.loads, sys.stdin):
        if "id" in message:
            print(json.dumps(respond(message, "list_issues", list_issues)), flush=True)
