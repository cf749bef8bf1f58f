"""OpenID Connect providers for people's logins: Keycloak, and mocks under the vendors' host names.

Each vendor-specific behaviour of a mock cites the documentation or bug report that describes it.
"""

import base64
import html
import json
import secrets
import threading
import time
from dataclasses import dataclass, field
from http.client import HTTPSConnection
from typing import Any
from urllib.parse import urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from harness.processes import run
from hosted import Form, Reply, Request
from jwt.algorithms import RSAAlgorithm
from people import admin

CLIENT = "chancery"


def error(status: int, code: str, description: str = "") -> Reply:
    return Reply(status, {"error": code, "error_description": description})


@dataclass
class Login:
    """One sign-in at the provider, with its latest refresh token and its session ID."""

    token: str
    sid: str | None
    refreshes: int = 0


class Issuer:
    """Records the logins at a provider, and simulates its outages."""

    # The claim that Chancery's rule for this provider requires in an employee's ID token.
    membership = "groups=staff"
    secret = ""
    failure = Reply(503, "upstream connect error")
    has_revocation = True
    # Whether a revocation also ends the person's other logins.
    revokes_grant = False
    # Whether a login ends the person's other logins.
    keeps_one_login = False

    def __init__(self, url: str) -> None:
        self.url, self.is_down = url, False
        self.logins: list[Login] = []
        self.lock = threading.Lock()

    def __call__(self, request: Request) -> Reply:
        if self.is_down:
            return self.failure
        with self.lock:
            reply = self.answer(request)
            if reply.status == 200 and "grant_type" in request.form:
                tokens = reply.body if isinstance(reply.body, dict) else json.loads(str(reply.body))
                self.record(request.form, tokens)
            return reply

    def record(self, form: Form, tokens: dict[str, Any]) -> None:
        if "code" in form:
            claims = jwt.decode(tokens["id_token"], options={"verify_signature": False})
            self.logins.append(Login(tokens.get("refresh_token", ""), claims.get("sid")))
        for login in self.logins:
            if login.token == form.get("refresh_token"):
                login.token = tokens.get("refresh_token", login.token)
                login.refreshes += 1

    def can_revoke(self, old: Login, new: Login) -> bool:
        """Whether the provider can revoke the login `old` without also ending the login `new`."""
        return self.has_revocation and not self.revokes_grant

    def answer(self, request: Request) -> Reply:
        raise NotImplementedError

    def is_valid(self, login: Login) -> bool:
        raise NotImplementedError

    def disable(self, user: str) -> None:
        raise NotImplementedError


class Keycloak(Issuer):
    """A reverse proxy for the real server, which takes its issuer URL from the Host header."""

    secret = "known-to-the-test"

    def answer(self, request: Request) -> Reply:
        connection = HTTPSConnection("sso.test", 8443)
        path = f"{urlsplit(request.url).path}?{urlencode(request.query)}"
        connection.request(request.method, path, request.body or None, dict(request.headers))
        with connection.getresponse() as response:
            names = [it for it in ("Location", "Set-Cookie") if it in response.headers]
            headers = {it: f"\r\n{it}: ".join(response.headers.get_all(it, [])) for it in names}
            return Reply(response.status, response.read().decode(), headers)

    def can_revoke(self, old: Login, new: Login) -> bool:
        return old.sid != new.sid

    def is_valid(self, login: Login) -> bool:
        url = f"{self.url}/protocol/openid-connect/token/introspect"
        form = f"-d token_type_hint=refresh_token -d token={login.token}"
        return bool(json.loads(run(f"curl -fsS -u {CLIENT}:{self.secret} {form} {url}"))["active"])

    def disable(self, user: str) -> None:
        [found] = admin(f"users?username={user}")
        admin(f"users/{found['id']}", """-X PUT --json '{"enabled": false}'""")


@dataclass(eq=False)
class Grant:
    user: str
    asked: Form
    tokens: list[str] = field(default_factory=list)
    is_revoked: bool = False


class Mock(Issuer):
    """Follows the standards, and rotates refresh tokens. A token that is used twice revokes its grant."""

    scopes = ["openid", "email", "profile", "groups", "offline_access"]
    rotates = True
    backdating = 0
    dead = error(400, "invalid_grant")
    disabled = dead

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.codes: dict[str, Grant] = {}
        self.grants: dict[str, Grant] = {}
        # The error that each user's refresh requests get, until that user logs in again.
        self.refusals: dict[str, Reply] = {}
        self.keys: list[rsa.RSAPrivateKey] = []
        self.rotate_key()

    def rotate_key(self) -> None:
        self.keys.append(rsa.generate_private_key(65537, 2048))

    def is_offline(self, asked: Form) -> bool:
        return "offline_access" in asked["scope"].split()

    def refresh_error(self, form: Form) -> Reply | None:
        return None

    def claims(self, form: Form) -> dict[str, Any]:
        return {"groups": ["staff"]}

    def is_valid(self, login: Login) -> bool:
        return not self.grants[login.token].is_revoked

    def disable(self, user: str) -> None:
        self.refusals[user] = self.disabled

    def end_logins(self, user: str) -> None:
        for grant in self.grants.values():
            grant.is_revoked |= grant.user == user

    def answer(self, request: Request) -> Reply:
        base, name = self.url.rstrip("/"), request.url.rpartition("/")[2]
        if name == "openid-configuration":
            names = ["authorization", "token", *["revocation"] * self.has_revocation]
            metadata = {"issuer": self.url, "jwks_uri": f"{base}/keys", "scopes_supported": self.scopes}
            return Reply(200, metadata | {f"{it}_endpoint": f"{base}/{it}" for it in names})
        if name == "keys":
            keys = [RSAAlgorithm.to_jwk(it.public_key(), as_dict=True) for it in self.keys]
            return Reply(200, {"keys": [it | {"kid": str(kid)} for kid, it in enumerate(keys)]})
        if name == "authorization":
            return self.authorize(request)
        basic = base64.b64decode(request.headers.get("Authorization", "")[6:]).decode()
        if request.form.get("client_secret", basic.partition(":")[2]) != self.secret:
            return error(401, "invalid_client")
        return self.revoke(request.form) if name == "revocation" else self.token(request.form)

    def authorize(self, request: Request) -> Reply:
        asked = request.query
        if request.method == "GET":
            return Reply(200, f'<form action="{html.escape(f"{request.url}?{urlencode(asked)}")}">')
        code = secrets.token_hex(8)
        self.codes[code] = Grant(request.form["username"], asked)
        is_known = set(asked["scope"].split()) <= set(self.scopes)
        result = ({"code": code} if is_known else {"error": "invalid_scope"}) | {"state": asked["state"]}
        return Reply(302, "", {"Location": f"{asked['redirect_uri']}?{urlencode(result)}"})

    def revoke(self, form: Form) -> Reply:
        grant = self.grants.get(form["token"])
        if grant and not grant.is_revoked:
            grant.is_revoked = True
            if self.revokes_grant:
                self.end_logins(grant.user)
        return Reply(200)

    def token(self, form: Form) -> Reply:
        if "code" in form:
            grant = self.codes.pop(form["code"])
            self.refusals.pop(grant.user, None)
            if self.keeps_one_login:
                self.end_logins(grant.user)
            return self.issue(grant, form, self.is_offline(grant.asked))
        grant = self.grants[form["refresh_token"]]
        grant.is_revoked |= self.is_reused(grant, form["refresh_token"])
        refusal = self.dead if grant.is_revoked else self.refusals.get(grant.user)
        return refusal or self.refresh_error(form) or self.issue(grant, form, self.rotates)

    def is_reused(self, grant: Grant, token: str) -> bool:
        return token != grant.tokens[-1]

    def issue(self, grant: Grant, form: Form, has_refresh: bool) -> Reply:
        now = int(time.time())
        claims = {"iss": self.url, "aud": CLIENT, "sub": f"id-{grant.user}", "preferred_username": grant.user}
        times = {"iat": now - self.backdating, "nbf": now - self.backdating, "exp": now + 3600}
        # A refreshed ID token need not have a nonce (oauth2-proxy/oauth2-proxy#2876).
        nonce = {"nonce": grant.asked["nonce"]} if "code" in form else {}
        header = {"kid": str(len(self.keys) - 1)}
        id_token = jwt.encode(claims | times | nonce | self.claims(form), self.keys[-1], "RS256", header)
        tokens = {"id_token": id_token, "access_token": secrets.token_hex(16), "token_type": "Bearer"}
        if has_refresh:
            tokens["refresh_token"] = token = secrets.token_hex(16)
            grant.tokens.append(token)
            self.grants[token] = grant
        return Reply(200, tokens)


class Dex(Mock):
    # Dex has no revocation endpoint, and a new login replaces the user's refresh token for the client
    # (github.com/dexidp/dex/tree/ab64ed77/server, tokens/refresh_store.go).
    has_revocation, keeps_one_login = False, True
    # `dead` is Dex's reply to an invalid refresh token. For a deleted user (`disabled`), Dex replies with the
    # same 500 as during an outage (`failure`). See grants/refresh.go.
    dead = error(400, "invalid_request", "Refresh token is invalid or has already been claimed")
    disabled = failure = Reply(500, {"error": "invalid_request"})


class Entra(Mock):
    # The scopes that Entra supports (learn.microsoft.com/entra/identity-platform/scopes-oidc).
    scopes = ["openid", "email", "profile", "offline_access"]
    # Entra dates its ID tokens five minutes in the past (openid/AppAuth-iOS#264).
    backdating = 300
    # Entra has no revocation endpoint (DuendeArchive/Support#988).
    has_revocation = False
    # Entra's errors for a disabled account and for an outage
    # (learn.microsoft.com/entra/identity-platform/reference-error-codes).
    disabled = error(400, "invalid_grant", "AADSTS50057: The user account is disabled.")
    failure = error(400, "temporarily_unavailable", "AADSTS90033: A transient error has occurred.")

    def refresh_error(self, form: Form) -> Reply | None:
        # Entra refuses a refresh request without `scope` (punkpeye/mcp-remote#357).
        return None if "scope" in form else error(400, "invalid_request")

    def is_reused(self, grant: Grant, token: str) -> bool:
        # A used refresh token stays valid (learn.microsoft.com/entra/identity-platform/refresh-tokens).
        return False


class Okta(Mock):
    # Okta rotates refresh tokens and detects their reuse, as `Mock` does
    # (developer.okta.com/docs/guides/refresh-tokens). `failure` is its rate limit error
    # (developer.okta.com/docs/reference/rate-limits).
    failure = Reply(429, {"errorCode": "E0000047"})

    def claims(self, form: Form) -> dict[str, Any]:
        # A refreshed ID token has groups only if the refresh requests that scope (int128/kubelogin#798).
        return super().claims(form) if "code" in form or "groups" in form.get("scope", "").split() else {}


class Auth0(Mock):
    # Auth0 has no `groups` scope, so roles go in a namespaced custom claim
    # (auth0.com/docs/tokens/create-namespaced-custom-claims).
    scopes = ["openid", "email", "profile", "offline_access"]
    membership = "https://acme.example/roles=staff"
    # auth0.com/docs/api/authentication, "Standard Error Responses"
    dead = error(403, "invalid_grant", "Unknown or invalid refresh token.")
    failure = error(429, "too_many_requests")
    # Auth0's response to a refresh for a blocked user (auth0/docs#4767).
    disabled = error(403, "unauthorized", "user is blocked")
    # Auth0 can demand multi-factor authentication at a refresh (auth0/nextjs-auth0#2480).
    needs_mfa = error(403, "mfa_required", "Multifactor authentication required")

    def claims(self, form: Form) -> dict[str, Any]:
        return {"https://acme.example/roles": ["staff"]}


class OlderAuth0(Auth0):
    # By default, Auth0 tenants from before 2021 revoke the whole grant along with a refresh token
    # (auth0.com/docs/secure/tokens/refresh-tokens/revoke-refresh-tokens).
    revokes_grant = True


class Google(Mock):
    # Google has only these scopes, and sends the domain in `hd` instead of groups
    # (developers.google.com/identity/openid-connect/reference).
    scopes = ["openid", "email", "profile"]
    membership = "hd=acme.example"
    # Google requires a client secret, and does not rotate refresh tokens
    # (developers.google.com/identity/protocols/oauth2/native-app).
    secret, rotates = "the-client-secret", False
    # Revoking one token ends all of the person's logins (Significant-Gravitas/AutoGPT#10493).
    revokes_grant = True

    def is_offline(self, asked: Form) -> bool:
        # Google returns a refresh token only if both parameters are set (home-assistant/core#180546).
        return (asked.get("access_type"), asked.get("prompt")) == ("offline", "consent")

    def claims(self, form: Form) -> dict[str, Any]:
        return {"hd": "acme.example"}


class RefusesScope(Mock):
    def refresh_error(self, form: Form) -> Reply | None:
        # Salesforce (danny-avila/LibreChat#13412) and Zitadel (Bdaya-Dev/oidc#167) refuse a refresh request
        # that has `scope`.
        return error(400, "invalid_request", "scope parameter not supported") if "scope" in form else None


class DropsGroups(Mock):
    def claims(self, form: Form) -> dict[str, Any]:
        # Pocket ID omits the groups from a refreshed ID token (pocket-id/pocket-id#987).
        return super().claims(form) if "code" in form else {}
