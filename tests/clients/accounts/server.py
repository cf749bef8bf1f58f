"""An MCP server and its authorization server, built with the official SDK, and a plain API beside them."""

import asyncio
import secrets
import time
from collections.abc import AsyncIterator
from typing import Any

import jwt
import uvicorn
from harness.certificates import CERTIFICATE, KEY
from mcp.server.auth.provider import (
    AccessToken,
    AuthorizationCode,
    AuthorizationParams,
    OAuthAuthorizationServerProvider,
    RefreshToken,
    construct_redirect_uri,
)
from mcp.server.auth.settings import AuthSettings
from mcp.server.mcpserver import MCPServer
from mcp.server.transport_security import TransportSecuritySettings
from mcp.shared.auth import OAuthClientInformationFull as Client
from mcp.shared.auth import OAuthToken
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse

URL = "https://mcp.test"
# Tests read and change this at /control. A refresh waits at the step that `hold` names.
state: dict[str, Any] = {"issued": [], "presented": [], "calls": 0, "hold": "", "held": ""}
clients: dict[str, Client] = {}
codes: dict[str, AuthorizationCode] = {}
access: dict[str, AccessToken] = {}
refresh: dict[str, RefreshToken] = {}
keycloak = jwt.PyJWKClient("https://sso.test:8443/realms/acme/protocol/openid-connect/certs", cache_keys=True)


def issue(client: Client, with_refresh: bool) -> OAuthToken:
    one, other = secrets.token_urlsafe(24), secrets.token_urlsafe(24)
    state["issued"] += [one, other] if with_refresh else [one]
    grant: dict[str, Any] = {"client_id": client.client_id, "scopes": ["notes"], "resource": f"{URL}/mcp"}
    access[one] = AccessToken(token=one, expires_at=int(time.time()) + state["lifetime"] + 1, **grant)
    if with_refresh:
        refresh[other] = RefreshToken(token=other, **grant)
    return OAuthToken(
        access_token=one, expires_in=state["lifetime"], refresh_token=other if with_refresh else None
    )


async def reach(step: str) -> None:
    while state["hold"] == step:
        state["held"] = step
        await asyncio.sleep(0.01)


class Provider(OAuthAuthorizationServerProvider[AuthorizationCode, RefreshToken, AccessToken]):
    """Consents at once."""

    async def get_client(self, client_id: str) -> Client | None:
        return clients.get(client_id)

    async def register_client(self, client_info: Client) -> None:
        clients[str(client_info.client_id)] = client_info

    async def authorize(self, client: Client, params: AuthorizationParams) -> str:
        code = secrets.token_hex()
        state["resource"] = params.resource
        fields = {"code": code, "client_id": client.client_id, "expires_at": time.time() + 300}
        codes[code] = AuthorizationCode.model_validate(params.model_dump() | fields)
        return construct_redirect_uri(str(params.redirect_uri), code=code, state=params.state)

    async def load_authorization_code(
        self, client: Client, authorization_code: str
    ) -> AuthorizationCode | None:
        return codes.pop(authorization_code, None)

    async def exchange_authorization_code(
        self, client: Client, authorization_code: AuthorizationCode
    ) -> OAuthToken:
        return issue(client, True)

    async def load_refresh_token(self, client: Client, refresh_token: str) -> RefreshToken | None:
        state["presented"].append(refresh_token)
        await reach("received")
        return refresh.get(refresh_token)

    async def exchange_refresh_token(
        self, client: Client, refresh_token: RefreshToken, scopes: list[str]
    ) -> OAuthToken:
        if state["rotates"]:
            del refresh[refresh_token.token]
        if state["ends_access"]:
            access.clear()
        tokens = issue(client, state["rotates"])
        await reach("spent")
        if state.pop("fails_once", False):
            raise RuntimeError("the test asked for a 500")
        return tokens

    async def load_access_token(self, token: str) -> AccessToken | None:
        state["calls"] += 1
        return access.get(token)

    async def revoke_token(self, token: AccessToken | RefreshToken) -> None:
        access.pop(token.token, None)
        refresh.pop(token.token, None)


settings = {
    "issuer_url": URL,
    "resource_server_url": f"{URL}/mcp",
    "validate_token_resource": True,
    "required_scopes": ["notes"],
    "client_registration_options": {"enabled": True, "valid_scopes": ["notes"]},
    "revocation_options": {"enabled": True},
}
server = MCPServer(
    "notes", auth_server_provider=Provider(), auth=AuthSettings.model_validate(settings), log_level="WARNING"
)


@server.tool()
def search(limit: int) -> str:
    """Searches the pages."""
    return f"{limit} pages"


async def control(request: Request) -> Response:
    changes = await request.json()
    for kind in changes.pop("forget", []):
        (access if kind == "access" else refresh).clear()
    state.update(changes)
    return JSONResponse(state | {"valid": [*access, *refresh]})


async def every_token() -> AsyncIterator[str]:
    while True:
        if not state.get("frozen"):
            yield f"{len(state['issued'])} {state['issued']}\n"
        await asyncio.sleep(0.1)


async def api(request: Request) -> Response:
    name = request.path_params["name"]
    token = request.headers.get("authorization", "").removeprefix("Bearer ")
    if name == "keycloak":
        try:
            jwt.decode(token, keycloak.get_signing_key_from_jwt(token), ["RS256"], {"verify_aud": False})
        except jwt.InvalidTokenError:
            return Response(status_code=401)
    elif name == "unauthorized" or token not in access or (access[token].expires_at or 0) < time.time():
        return Response(status_code=401)
    return StreamingResponse(every_token()) if name == "tokens" else Response("ok")


app = server.streamable_http_app(transport_security=TransportSecuritySettings(allowed_hosts=["mcp.test"]))
app.add_route("/control", control, ["POST"])
app.add_route("/api/{name}", api)
uvicorn.run(
    app, port=443, ssl_certfile=CERTIFICATE, ssl_keyfile=KEY, log_level="warning", timeout_keep_alive=600
)
