"""An MCP server on loopback that validates tokens by introspection at a node.

mcp_server.py PORT
"""

import os
import pathlib
import ssl
import sys

import httpx2
from mcp.server.auth.provider import AccessToken, TokenVerifier
from mcp.server.auth.settings import AuthSettings
from mcp.server.mcpserver import MCPServer

issuer, resource = os.environ["ISSUER"], os.environ["RESOURCE"]
keys = pathlib.Path(os.environ["KEYS"])


class Introspection(TokenVerifier):
    """Introspects each token at the node, authenticating with the server's certificate."""

    def __init__(self) -> None:
        trust = ssl.create_default_context(cafile=os.environ["ROOT"])
        trust.load_cert_chain(keys / "service.pem", keys / "service.key")
        self.client = httpx2.AsyncClient(verify=trust)

    async def verify_token(self, token: str) -> AccessToken | None:
        answer = await self.client.post(f"{issuer}/oauth/introspect", data={"token": token})
        claims = answer.raise_for_status().json()
        if not claims["active"]:
            return None
        return AccessToken(
            token=token,
            client_id=claims["client_id"],
            scopes=claims["scope"].split(),
            expires_at=claims["exp"],
            resource=claims["aud"],
            subject=claims["sub"],
        )


# Pass strings: `AnyHttpUrl` would append a slash, and clients compare the issuer exactly.
auth = AuthSettings.model_validate(
    {
        "issuer_url": issuer,
        "resource_server_url": resource,
        "required_scopes": ["tools:call"],
        "validate_token_resource": True,
    }
)
server = MCPServer("ledger", token_verifier=Introspection(), auth=auth, log_level="WARNING")


@server.tool()
def balance() -> int:
    """The balance of the account."""
    return 42


if __name__ == "__main__":
    server.run("streamable-http", port=int(sys.argv[1]))
