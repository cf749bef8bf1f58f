"""The MCP SDK: an agent gets a token and calls a tool, with each key type and both auth providers."""

import asyncio
import os
import pathlib
import warnings

import httpx2
from mcp import Client
from mcp.client.auth import TokenStorage
from mcp.client.auth.extensions.client_credentials import (
    PrivateKeyJWTOAuthProvider,
    SignedJWTParameters,
)
from mcp.client.oauth import ClientCredentialsAuth
from mcp.client.streamable_http import streamable_http_client
from mcp.shared.auth import OAuthClientInformationFull, OAuthToken

issuer, agent, server = os.environ["ISSUER"], os.environ["AGENT"], os.environ["RESOURCE"]
keys = pathlib.Path(os.environ["KEYS"])


class Memory(TokenStorage):
    """In-memory token storage for the SDK's deprecated auth provider."""

    token: OAuthToken | None = None

    async def get_tokens(self) -> OAuthToken | None:
        return self.token

    async def set_tokens(self, tokens: OAuthToken) -> None:
        self.token = tokens

    async def get_client_info(self) -> OAuthClientInformationFull | None:
        return None

    async def set_client_info(self, client_info: OAuthClientInformationFull) -> None:
        """The client is registered with the cluster, not by this program."""


async def call(auth: httpx2.Auth) -> None:
    async with (
        httpx2.AsyncClient(auth=auth) as http,
        Client(streamable_http_client(server, http_client=http)) as client,
    ):
        result = await client.call_tool("balance")
    assert result.structured_content == {"result": 42}, result
    print(f"{type(auth).__name__}: the tool answered")


async def main() -> None:
    warnings.simplefilter("ignore")  # The older provider warns that it is deprecated.
    for name, algorithm in {"rsa": "RS256", "ec": "ES256", "ed25519": "EdDSA"}.items():
        print(algorithm)
        key = (keys / f"{name}.key").read_text()
        signed = SignedJWTParameters(
            issuer=agent, subject=agent, signing_key=key, signing_algorithm=algorithm
        )
        sign = signed.create_assertion_provider()
        await call(
            ClientCredentialsAuth(server, issuer=issuer, client_id=agent, assertion_provider=sign, scopes=[])
        )
        await call(PrivateKeyJWTOAuthProvider(server, Memory(), agent, sign, issuer=issuer))


asyncio.run(main())
