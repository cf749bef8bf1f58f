"""The MCP SDK: a keyless workload authenticates with its identity provider's token, and calls a tool.

This program signs that token itself. A real job would request it from, for example, GitHub Actions.
"""

import asyncio
import os

import ci
import httpx2
from mcp import Client
from mcp.client.oauth import GrantContext, InMemoryOAuthStore, OAuthApp, ServerSettings, jwt_bearer
from mcp.client.streamable_http import streamable_http_client

issuer, server = os.environ["ISSUER"], os.environ["RESOURCE"]


async def platform_token(context: GrantContext) -> str:
    return ci.token("https://ci.test", "nightly", str(context.issuer))


async def main() -> None:
    settings = ServerSettings(issuer=issuer, grant=jwt_bearer(platform_token), scopes=[])
    app = OAuthApp("nightly", store=InMemoryOAuthStore(), server_settings={server: settings})
    async with (
        httpx2.AsyncClient(auth=app.auth(server, user_id="nightly")) as http,
        Client(streamable_http_client(server, http_client=http)) as client,
    ):
        result = await client.call_tool("balance")
    assert result.structured_content == {"result": 42}, result
    print("the tool answered")


asyncio.run(main())
