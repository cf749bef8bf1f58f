"""A remote MCP server on loopback that requires the API key on its standard input.

mcp_server.py PORT CERTIFICATE_FILE KEY_FILE
"""

import sys

import uvicorn
from mcp.server.auth.provider import AccessToken, TokenVerifier
from mcp.server.auth.settings import AuthSettings
from mcp.server.mcpserver import MCPServer
from mcp.server.transport_security import TransportSecuritySettings

port, certificate, key = sys.argv[1:]
api_key = sys.stdin.read()


class ApiKey(TokenVerifier):
    """Accepts only the API key."""

    async def verify_token(self, token: str) -> AccessToken | None:
        return AccessToken(token=token, client_id="customer", scopes=[]) if token == api_key else None


auth = AuthSettings.model_validate({"issuer_url": "https://mcp.test", "resource_server_url": None})
server = MCPServer("docs", token_verifier=ApiKey(), auth=auth, log_level="WARNING")


@server.tool()
def search(limit: int) -> str:
    """Searches the pages."""
    return f"{limit} pages"


@server.tool()
def erase() -> str:
    """Erases all pages."""
    return "erased"


app = server.streamable_http_app(transport_security=TransportSecuritySettings(allowed_hosts=["mcp.test"]))
uvicorn.run(app, port=int(port), ssl_certfile=certificate, ssl_keyfile=key, log_level="warning")
