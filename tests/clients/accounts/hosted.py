"""Mocks of hosted OAuth providers under their own host names. Each habit cites its source."""

import base64
import hashlib
import json
import secrets
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from harness.certificates import CERTIFICATE, KEY

SECRET = "the-client-secret"
Form = dict[str, str]


@dataclass
class Request:
    method: str
    url: str
    query: Form
    headers: Message
    body: str

    @property
    def form(self) -> Form:
        return dict(parse_qsl(self.body))


@dataclass
class Reply:
    status: int
    body: object = ""
    headers: Form = field(default_factory=dict)


class Provider:
    """Follows the standards, and rotates refresh tokens. A token that is used twice revokes its grant."""

    api = "https://mcp.example.com/mcp"
    issuer = "https://auth.example.com"
    authorization_url = "https://auth.example.com/authorize"
    token_url = "https://auth.example.com/token"
    # What the resource's and the server's metadata have, besides or instead of the usual members.
    resource: dict[str, Any] = {"scopes_supported": ["notes"]}
    metadata: dict[str, Any] = {}
    other_hosts: tuple[str, ...] = ()
    redirect_uri = "http://localhost:8400/callback"
    needs_secret = False
    rotates = True
    dead = Reply(400, {"error": "invalid_grant"})
    # The answer to a refresh during an outage. Requests without a token fail earlier, as usual.
    failure = Reply(503, "upstream connect error")

    def __init__(self) -> None:
        self.lifetime, self.padding, self.is_down, self.failures = 4, 0, False, 0
        self.codes: dict[str, Form] = {}
        self.access: dict[str, tuple[float, Form]] = {}
        self.refresh: dict[str, Form] = {}
        self.spent: set[str] = set()
        self.revoked: list[str] = []
        self.asked: Form = {}
        self.redirect_extra: Form = {}

    @property
    def hosts(self) -> list[str]:
        urls = self.api, self.issuer, self.authorization_url, self.token_url
        return [*(urlsplit(url).netloc for url in urls), *self.other_hosts]

    def scopes(self, asked: Form) -> list[str]:
        return asked.get("scope", "").split()

    def authorization_error(self, asked: Form) -> str:
        return ""

    def is_offline(self, asked: Form) -> bool:
        return True

    def refresh_error(self, form: Form) -> Reply | None:
        return None

    def is_for_api(self, asked: Form) -> bool:
        return True

    def token_response(self, request: Request, tokens: dict[str, Any]) -> Reply:
        return Reply(200, tokens)

    def __call__(self, request: Request) -> Reply:
        origin = "https://" + urlsplit(self.token_url).netloc
        if "/.well-known/oauth-protected-resource" in request.url:
            return Reply(200, {"resource": self.api, "authorization_servers": [self.issuer]} | self.resource)
        if "/.well-known/" in request.url:
            usual = {
                "issuer": self.issuer,
                "authorization_endpoint": self.authorization_url,
                "token_endpoint": self.token_url,
                "revocation_endpoint": f"{origin}/revoke",
                "code_challenge_methods_supported": ["S256"],
            }
            return Reply(200, {key: it for key, it in (usual | self.metadata).items() if it is not None})
        if request.url == f"{origin}/revoke":
            self.revoked.append(request.form["token"])
            return Reply(200)
        if request.url.endswith("/register"):
            return self.register(request)
        if request.url == self.authorization_url:
            return self.authorize(request.query)
        if request.url == self.token_url:
            return self.token(request)
        expiry, asked = self.access.get(request.headers.get("Authorization", "")[7:], (0, {}))
        if expiry < time.time() or not self.is_for_api(asked):
            return Reply(401, {"error": "invalid_token"})
        needed = request.query.get("needs")
        if needed and needed not in self.scopes(asked):
            challenge = f'Bearer error="insufficient_scope", scope="{needed}"'
            return Reply(403, "", {"WWW-Authenticate": challenge})
        return Reply(200, {"jsonrpc": "2.0", "id": 1, "result": {"content": []}})

    def register(self, request: Request) -> Reply:
        return Reply(201, json.loads(request.body) | {"client_id": "registered-" + secrets.token_hex(4)})

    def authorize(self, asked: Form) -> Reply:
        self.asked, code = asked, secrets.token_hex(8)
        if asked["client_id"] == "own" and not asked["redirect_uri"].startswith(self.redirect_uri):
            return Reply(400, "the redirect URI is not registered")
        self.codes[code] = asked
        error = self.authorization_error(asked)
        result = ({"error": error} if error else {"code": code}) | {"state": asked["state"]}
        query = urlencode(result | self.redirect_extra)
        return Reply(302, "", {"Location": f"{asked['redirect_uri']}?{query}"})

    def token(self, request: Request) -> Reply:
        form = request.form
        if "code" not in form and "refresh_token" not in form:
            return Reply(400, {"error": "invalid_request"})
        if self.is_down:
            self.failures += 1
            return self.failure
        if self.needs_secret and form.get("client_secret") != SECRET:
            return Reply(401, {"error": "invalid_client"})
        if "code" in form:
            asked = self.codes.pop(form["code"])
            digest = hashlib.sha256(form["code_verifier"].encode()).digest()
            assert base64.urlsafe_b64encode(digest).decode().rstrip("=") == asked["code_challenge"]
            return self.issue(request, asked, self.is_offline(asked))
        token = form["refresh_token"]
        if token in self.spent:
            self.end_grant()
        if token not in self.refresh:
            return self.dead
        if error := self.refresh_error(form):
            return error
        if self.rotates:
            self.spent.add(token)
        return self.issue(request, self.refresh[token], self.rotates)

    def issue(self, request: Request, asked: Form, has_refresh: bool) -> Reply:
        access = secrets.token_hex(16 + self.padding)
        self.access[access] = (time.time() + self.lifetime, asked)
        tokens = {"access_token": access, "token_type": "Bearer", "expires_in": self.lifetime}
        if has_refresh:
            tokens["refresh_token"] = refresh = secrets.token_hex(16)
            self.refresh[refresh] = asked
        return self.token_response(request, tokens)

    def end_grant(self) -> None:
        self.refresh.clear()
        self.access.clear()


class NeedsOfflineAccess(Provider):
    def is_offline(self, asked: Form) -> bool:
        return "offline_access" in self.scopes(asked)


class Google(Provider):
    # developers.google.com/identity/protocols/oauth2/native-app: the endpoints, a secret for desktop
    # clients, any loopback port, required scopes, and no new refresh token at a refresh.
    api = "https://www.googleapis.com/drive/v3/files"
    issuer = "https://accounts.google.com"
    authorization_url = "https://accounts.google.com/o/oauth2/v2/auth"
    token_url = "https://oauth2.googleapis.com/token"
    redirect_uri, needs_secret, rotates = "http://127.0.0.1:", True, False
    has_consented = False

    def authorization_error(self, asked: Form) -> str:
        return "invalid_scope" if "offline_access" in self.scopes(asked) or "scope" not in asked else ""

    def is_offline(self, asked: Form) -> bool:
        # home-assistant/core#180546: only a consent page for offline access yields a refresh token.
        shows_consent, self.has_consented = asked.get("prompt") == "consent" or not self.has_consented, True
        return shows_consent and asked.get("access_type") == "offline"


class Entra(NeedsOfflineAccess):
    # learn.microsoft.com/entra/identity-platform/v2-oauth2-auth-code-flow: endpoints and offline_access.
    api = "https://mcp.dev.azure.com/mcp"
    issuer = "https://login.microsoftonline.com/organizations/v2.0"
    authorization_url = "https://login.microsoftonline.com/organizations/oauth2/v2.0/authorize"
    token_url = "https://login.microsoftonline.com/organizations/oauth2/v2.0/token"
    resource = {}
    # microsoft/azure-devops-mcp#1601
    metadata = {
        "issuer": "https://login.microsoftonline.com/{tenantid}/v2.0",
        "code_challenge_methods_supported": None,
    }
    redirect_uri = "http://localhost:"
    failure = Reply(500, {"error": "server_error"})

    def authorization_error(self, asked: Form) -> str:
        # punkpeye/mcp-remote#217 (AADSTS9010010) and github/copilot-cli#4582 (AADSTS900144).
        if "resource" in asked or "scope" not in asked:
            return "invalid_request"
        # learn.microsoft.com/entra, "Unexpected consent prompt when signing in to an application"
        return "access_denied" if asked.get("prompt") == "consent" else ""

    def refresh_error(self, form: Form) -> Reply | None:
        # punkpeye/mcp-remote#357 and modelcontextprotocol/csharp-sdk#1587
        is_valid = "scope" in form and "resource" not in form
        return None if is_valid else Reply(400, {"error": "invalid_request"})


class Atlassian(NeedsOfflineAccess):
    # developer.atlassian.com/cloud/jira/platform/oauth-2-3lo-apps: the endpoints, `audience`,
    # offline_access, a secret, an exact callback URL, and rotation.
    api = "https://api.atlassian.com/me"
    issuer = "https://auth.atlassian.com"
    authorization_url = "https://auth.atlassian.com/authorize"
    token_url = "https://auth.atlassian.com/oauth/token"
    needs_secret = True
    # raycast/extensions#11836
    dead = Reply(403, {"error": "unauthorized_client", "error_description": "refresh_token is invalid"})

    def is_for_api(self, asked: Form) -> bool:
        return asked.get("audience") == "api.atlassian.com"


class AtlassianMcp(Provider):
    # atlassian/atlassian-mcp-server#205: the metadata names another issuer.
    api = "https://mcp.atlassian.com/v1/mcp"
    issuer = "https://mcp.atlassian.com"
    authorization_url = "https://mcp.atlassian.com/v1/authorize"
    token_url = "https://cf.mcp.atlassian.com/v1/token"
    metadata = {
        "issuer": "https://cf.mcp.atlassian.com",
        "registration_endpoint": "https://cf.mcp.atlassian.com/v1/register",
    }


class Slack(Provider):
    # docs.slack.dev/authentication/installing-with-oauth: the endpoints and `user_scope`.
    api = "https://slack.com/api/auth.test"
    issuer = "https://slack.com"
    authorization_url = "https://slack.com/oauth/v2/authorize"
    token_url = "https://slack.com/api/oauth.v2.access"
    # docs.slack.dev/reference/methods/oauth.v2.access: errors have status 200.
    dead = Reply(200, {"ok": False, "error": "invalid_refresh_token"})
    failure = Reply(200, {"ok": False, "error": "service_unavailable"})

    def is_for_api(self, asked: Form) -> bool:
        return "user_scope" in asked

    def token_response(self, request: Request, tokens: dict[str, Any]) -> Reply:
        # coder/coder#26150. After a refresh, the tokens are not nested
        # (docs.slack.dev/authentication/using-token-rotation).
        tokens |= {"token_type": "user"}
        return Reply(200, {"ok": True} | ({"authed_user": tokens} if "code" in request.form else tokens))


class GitHub(Provider):
    # docs.github.com/apps, "Refreshing user access tokens":
    # a secret, single-use refresh tokens, and errors with status 200.
    api = "https://api.github.com/user"
    issuer = "https://github.com/login/oauth"
    authorization_url = "https://github.com/login/oauth/authorize"
    token_url = "https://github.com/login/oauth/access_token"
    metadata = {"revocation_endpoint": None}
    redirect_uri, needs_secret = "http://127.0.0.1:", True
    dead = Reply(200, {"error": "bad_refresh_token"})
    failure = Reply(502, "<html>Unicorn!</html>")

    def token_response(self, request: Request, tokens: dict[str, Any]) -> Reply:
        # docs.github.com/apps/oauth-apps/building-oauth-apps/authorizing-oauth-apps: a form by default.
        wants_json = "json" in request.headers.get("Accept", "")
        return Reply(200, tokens | {"scope": ""} if wants_json else urlencode(tokens))


class Okta(NeedsOfflineAccess):
    # developer.okta.com/docs/guides/refresh-tokens: offline_access, rotation and reuse detection.
    api = "https://okta-api.example.com/me"
    issuer = "https://acme.okta.com/oauth2/default"
    authorization_url = f"{issuer}/v1/authorize"
    token_url = f"{issuer}/v1/token"
    metadata = {"registration_endpoint": "https://acme.okta.com/oauth2/v1/clients"}
    failure = Reply(500, {"errorCode": "E0000009"})

    def authorization_error(self, asked: Form) -> str:
        # developer.okta.com/docs/api/openapi/okta-oauth/guides/overview: no scope is a default at first.
        return "" if "scope" in asked else "invalid_scope"


class Auth0(NeedsOfflineAccess):
    # auth0.com/docs/secure/tokens/refresh-tokens/refresh-token-rotation: rotation and reuse detection.
    api = "https://auth0-mcp.example.com/mcp"
    # auth0.com/docs/secure/tokens/access-tokens/get-access-tokens: the issuer has a final slash, and
    # only `audience` selects the API.
    issuer = "https://acme.us.auth0.com/"
    authorization_url = "https://acme.us.auth0.com/authorize"
    token_url = "https://acme.us.auth0.com/oauth/token"
    # auth0.com/docs/api/authentication, "Standard Error Responses"
    dead = Reply(403, {"error": "invalid_grant"})

    def is_for_api(self, asked: Form) -> bool:
        return asked.get("audience") == self.api


def listen(answer: Callable[[Request], Reply]) -> None:
    """Serves HTTPS on port 443, in the background."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def log_message(self, *_: object, **__: object) -> None:
            pass

        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            path, _, query = self.path.partition("?")
            url = f"https://{self.headers['Host']}{path}"
            reply = answer(Request(self.command, url, dict(parse_qsl(query)), self.headers, body))
            data = (reply.body if isinstance(reply.body, str) else json.dumps(reply.body)).encode()
            self.send_response(reply.status)
            usual = {"Content-Type": "application/json", "Content-Length": str(len(data))}
            for name, value in (usual | reply.headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(data)

        do_POST = do_GET

    server = ThreadingHTTPServer(("127.0.0.1", 443), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(CERTIFICATE, KEY)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
