"""ASGI middleware that requires a token, and cancels a request when its token is revoked."""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import anyio

from . import _proofs
from . import _reasons as reasons
from ._asgi import DPOP_ALGORITHMS, ASGIApp, Message, Receive, Refusal, Scope, Send
from ._body import Body, Disconnected, TooLong
from ._caller import KEY, Caller
from ._cluster import Cluster
from ._cors import cors_of, is_preflight
from ._direct import Checker, Direct, Misconfigured, checker
from ._errors import Unavailable
from ._evidence import Unreadable, bound_url, evidence
from ._following import Following
from ._http import Request
from ._inspection import Inspection, may_carry_messages
from ._nested import ADMITTED, Admitted
from ._polling import follow
from ._public_url import PublicUrl, is_below
from ._reporter import Report, Reporter, reporter_for
from ._request_binding import PerRequest, check_kind, is_request_bound, sha256
from ._throttle import Throttle
from ._tokens import words
from ._user import User, user_of
from ._work import Sessions, Work

WELL_KNOWN = "/.well-known/oauth-protected-resource"
BODY_SECONDS = 60.0
"""How long the body of a request-bound token may take to arrive. No such token lives longer."""
ROUTING = ("route", "endpoint", "path_params")
"""What a router adds to the scope. Outer middleware reads it, to name metrics and traces."""
log = logging.getLogger("chancery")


def protect(
    app: ASGIApp,
    url: str,
    scopes: str | Iterable[str] = (),
    *,
    require: PerRequest | None = None,
    check_tools: bool = True,
    max_body: int = 4 << 20,
    public: Iterable[str] = (),
    socket: str | os.PathLike[str] | None = None,
    cluster: Cluster | None = None,
) -> ASGIApp:
    """Let only requests with a token for `url` and `scopes` reach an ASGI app.

    Use `protect(app, "https://…")` or `app.add_middleware(protect, url="https://…")`. Wrap the
    whole app, so that the middleware can also serve the protected resource metadata (RFC 9728).

    Inside the app, `caller()` returns the request's caller. If the caller's token is revoked, the
    handling of that request is cancelled. Every call is reported to the call log.

    Args:
        app: The app to protect.
        url: The URL by which clients know the service: the audience of its tokens. A proxy may
            strip its path from requests. If it strips only a part, set the server's `root_path`.
        scopes: The scopes that every token must have.
        require: Accept only request-bound tokens, or only single-use ones.
        check_tools: If `url` ends in `/mcp`, check each MCP `tools/call` at that path against the
            token's tool limits. Other paths refuse tokens with such limits. Turn it off only if
            every tool and route calls `caller().check_tool()`.
        max_body: The most bytes of a body that are read ahead of the app, to check a request-bound
            token or tool limits.
        public: Paths that need no token.
        socket: The workload agent's socket. The default is `CHANCERY_SOCKET`.
        cluster: Ask this cluster's nodes about each call, instead of a workload agent.
    """
    check_kind("require", require)
    endpoint = checker(socket, cluster)
    return _Protect(
        app=app,
        url=url,
        public_url=PublicUrl(url),
        scopes=words(scopes),
        require=require,
        check_tools=check_tools,
        max_body=max_body,
        public=frozenset(public),
        endpoint=endpoint,
        reporter=reporter_for(endpoint),
        sessions=Sessions(app),
    )


def _copy_routing(inner: Scope, outer: Scope) -> None:
    for key in ROUTING:
        if key in inner:
            outer[key] = inner[key]


def _reporting_first(report: Report, send: Send) -> Send:
    async def reporting_send(message: Message) -> None:
        # Report the call before responding, except when the response opens an event stream. An MCP
        # server opens that stream before the tool has run, so the outcome is not known yet.
        if not any(b"text/event-stream" in value for _, value in message.get("headers", ())):
            await report.send()
        await send(message)

    return reporting_send


@dataclass(eq=False)
class _Protect:
    app: ASGIApp
    url: str
    public_url: PublicUrl
    scopes: str
    require: PerRequest | None
    check_tools: bool
    max_body: int
    public: frozenset[str]
    endpoint: Checker
    reporter: Reporter
    sessions: Sessions

    @cached_property
    def _cors(self) -> Callable[[ASGIApp], ASGIApp] | None:
        return cors_of(self.app)

    @cached_property
    def _metadata_path(self) -> str:
        path = self.public_url.path
        return WELL_KNOWN + ("" if path == "/" else path)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket"):
            await self._lifespan(scope, receive, send)
            return
        path = relative = scope["path"]
        if root := (scope.get("root_path") or "").rstrip("/"):
            # Servers differ in whether `path` includes `root_path`.
            relative = (path[len(root) :] or "/") if is_below(path, root) else path
        metadata, cors = self._metadata_path, self._cors
        # Behind a proxy that strips a prefix, only URLs with that prefix may reach this app.
        base = self.public_url.origin + self.public_url.stripped(root)
        refuse = Refusal(scope, receive, send, base + metadata, cors)
        if metadata in (path, relative):
            await self._serve_metadata(refuse)
        elif path in self.public or relative in self.public:
            await self.app(scope, receive, send)
        elif cors and is_preflight(scope):
            # The CORS middleware that wraps `refuse` answers the preflight instead.
            await refuse(401, "invalid_token", "the request has no token")
        else:
            try:
                await self._serve(scope, Body(scope, receive, self.max_body), send, refuse, root)
            except Disconnected:
                return

    async def _lifespan(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Flush call reports at shutdown: a server may die by SIGTERM without exit handlers."""

        async def flushing_receive() -> Message:
            message = await receive()
            if message["type"] == "lifespan.shutdown":
                await anyio.to_thread.run_sync(self.reporter.flush)
            return message

        await self.app(scope, flushing_receive, send)

    async def _serve(
        self, scope: Scope, body: Body, send: Send, refuse: Refusal, root: str
    ) -> None:
        # Only the path may decide this, because the caller chooses the body and the headers.
        checks_tools = not self.check_tools or self.public_url.is_mcp(scope["path"], root)
        outer: Admitted | None = scope.get(ADMITTED)
        if outer and (outer.url, outer.endpoint.path) == (self.url, self.endpoint.path):
            if await outer.meets(self.scopes, self.require, checks_tools, refuse):
                await self._serve_nested(outer, scope, body, send, refuse)
            return
        question = await self._question(scope, body, refuse, root)
        if question is None:
            return
        token, method = question.get("token", ""), question["method"]
        proof = _proofs.fingerprint(token, question["dpop"]) if "dpop" in question else None
        if proof is not None and proof in _proofs.accepted:
            await self._refuse_replay(Report(self.reporter, self.url, token, method, False), refuse)
            return
        has_messages = may_carry_messages(scope)
        following = follow(
            self.endpoint, question, None if has_messages else "", checks_tools=checks_tools
        )
        try:
            claims = following.known() or await self._verify(following, question, refuse)
            if claims is None:
                return
            report = Report(self.reporter, self.url, token, method, following.is_recorded)
            if proof is not None and not _proofs.accepted.add(proof):
                await self._refuse_replay(report, refuse)
                return
            if isinstance(self.endpoint, Direct):
                send = refuse.send = _reporting_first(report, send)
            # The event loop may have been blocked since the token was verified.
            if following.verdict and (ended := following.verdict.ended):
                report.refuse(ended)
                await (
                    refuse.unknown()
                    if ended == reasons.STALE
                    else refuse(401, "invalid_token", "the token is no longer valid")
                )
                return
            caller = Caller(claims, token, report)
            limits = caller.claims.get("tool_calls", ())
            checked, unchecked = (limits, ()) if self.check_tools else ((), limits)
            admitted = Admitted(
                self.url, self.endpoint, caller, report, self.sessions, unchecked, checks_tools
            )
            inspection = None
            if checked or has_messages:
                throttle = Throttle(self.endpoint, self.url, token)
                inspection = Inspection(scope, body, checked, report, throttle)
            work = Work(self.app, self.sessions, following, caller, inspection)
            inner = {**scope, ADMITTED: admitted, KEY: caller}
            inner["user"], inner["auth"] = user_of(caller), User(caller)

            def routed_send(message: Message) -> Awaitable[None]:
                if "status" in message:
                    _copy_routing(inner, scope)
                return send(message)

            try:
                await work.run(inner, body, routed_send, refuse)
            finally:
                _copy_routing(inner, scope)
        finally:
            if not following.leave():
                await following.aclose()

    async def _serve_nested(
        self, outer: Admitted, scope: Scope, body: Body, send: Send, refuse: Refusal
    ) -> None:
        if self.check_tools and outer.unchecked_limits:
            await outer.run_within_limits(self.app, scope, body, send, refuse)
        else:
            await self.app(scope, body.receive, send)

    async def _refuse_replay(self, report: Report, refuse: Refusal) -> None:
        report.refuse(reasons.INVALID_DPOP_PROOF)
        if isinstance(self.endpoint, Direct):
            await report.send()
        await refuse(401, "invalid_dpop_proof", "the DPoP proof was used before: make a new one")

    async def _question(
        self, scope: Scope, body: Body, refuse: Refusal, root: str
    ) -> dict[str, Any] | None:
        """The request to `/verify`; None if the caller has been refused."""
        try:
            question = evidence(scope, self.public_url, root)
            question["resource"], question["scope"] = self.url, self.scopes
            if self.require:
                question["require"] = self.require
            if is_request_bound(question.get("token", "")):
                question["url"] = bound_url(scope, self.public_url, root)
                with anyio.fail_after(BODY_SECONDS):
                    question["body_sha256"] = sha256(await body.read())
        except Unreadable as error:
            await refuse(400, "invalid_request", str(error))
        except TooLong:
            why = f"with a request-bound token, the body may have at most {self.max_body} bytes"
            await refuse.problem(413, "invalid_request", why)
        except TimeoutError:
            await refuse.problem(408, "invalid_request", "the body did not arrive in time")
        else:
            return question
        return None

    async def _verify(
        self, following: Following, question: dict[str, Any], refuse: Refusal
    ) -> dict[str, Any] | None:
        """The token's claims; None if the caller has been refused."""
        try:
            answer = await following.verify()
        except Unavailable as error:
            log.error("a request was refused, since its token cannot be checked: %s", error)
            if isinstance(error, Misconfigured):
                await refuse.problem(500, "server_error", "this service cannot check tokens")
            else:
                await refuse.unknown()
            return None
        if isinstance(answer, dict):
            return answer
        await refuse.as_answered(answer)
        return None

    async def _serve_metadata(self, refuse: Refusal) -> None:
        try:
            identity = await self.endpoint.call_async(Request("GET", "/identity"), retry_for=5)
        except Unavailable as error:
            log.error("cannot serve the protected resource metadata: %s", error)
            await refuse.unknown()
            return
        said = identity.json()
        issuer = said.get("issuer")
        if not issuer:
            why = said.get("error_description", "the workload agent does not know the issuer yet")
            log.error("cannot serve the protected resource metadata: %s", why)
            await refuse.unknown()
            return
        document: dict[str, Any] = {
            "resource": self.url,
            "authorization_servers": [issuer],
            "bearer_methods_supported": ["header"],
            "dpop_signing_alg_values_supported": DPOP_ALGORITHMS,
        }
        if self.scopes:
            document["scopes_supported"] = self.scopes.split()
        await refuse.answer(200, document, [(b"cache-control", b"max-age=300")])
