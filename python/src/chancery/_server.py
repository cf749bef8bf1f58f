"""ASGI middleware that requires a token, and cancels a request when its token is revoked."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import anyio

from . import _refusals as refusals
from ._admission import Admission
from ._asgi import ASGIApp, Message, Receive, Refusal, Scope, Send
from ._body import Body, Disconnected, TooLong
from ._caller import KEY
from ._cluster import Cluster
from ._cors import cors_of, is_preflight
from ._guard import METADATA_HEADERS, Guard, public_paths
from ._inspection import Inspection, may_carry_messages
from ._nested import ADMITTED, Admitted
from ._nodes import in_thread
from ._public_url import is_below
from ._refusals import Refused
from ._reporter import Report
from ._request_binding import PerRequest
from ._throttle import Throttle
from ._user import User, user_of
from ._work import Sessions, Work

BODY_SECONDS = 60.0
"""How long the body of a request-bound token may take to arrive. No such token lives longer."""
ROUTING = ("route", "endpoint", "path_params")
"""What a router adds to the scope. Outer middleware reads it, to name metrics and traces."""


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
        cluster: Check tokens with this cluster's nodes, instead of a workload agent.
    """
    guard = Guard(
        url, scopes, require=require, check_tools=check_tools, socket=socket, cluster=cluster
    )
    return _Protect(app, guard, max_body, public_paths(public), Sessions(app))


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
    guard: Guard
    max_body: int
    public: frozenset[str]
    sessions: Sessions

    @cached_property
    def _cors(self) -> Callable[[ASGIApp], ASGIApp] | None:
        return cors_of(self.app)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket"):
            await self._lifespan(scope, receive, send)
            return
        path = relative = scope["path"]
        if root := (scope.get("root_path") or "").rstrip("/"):
            # Servers differ in whether `path` includes `root_path`.
            relative = (path[len(root) :] or "/") if is_below(path, root) else path
        cors = self._cors
        refuse = Refusal(scope, receive, send, self.guard._metadata_url(root), cors)
        if self.guard._metadata_path in (path, relative):
            await self._serve_metadata(refuse)
        elif path in self.public or relative in self.public:
            await self.app(scope, receive, send)
        elif cors and is_preflight(scope):
            # The CORS middleware that wraps `refuse` answers the preflight instead.
            await refuse(refusals.challenged(401, "invalid_token", "the request has no token"))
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
                await anyio.to_thread.run_sync(self.guard._flush)
            return message

        await self.app(scope, flushing_receive, send)

    async def _serve(
        self, scope: Scope, body: Body, send: Send, refuse: Refusal, root: str
    ) -> None:
        guard, url, endpoint = self.guard, self.guard._url, self.guard._endpoint
        # Only the path may decide this, because the caller chooses the body and the headers.
        checks_tools = not guard._check_tools or guard._public_url.is_mcp(scope["path"], root)
        outer: Admitted | None = scope.get(ADMITTED)
        if outer and (outer.url, outer.endpoint.path) == (url, endpoint.path):
            if await outer.meets(guard._scopes, guard._require, checks_tools, refuse):
                await self._serve_nested(outer, scope, body, send, refuse)
            return
        question = await self._question(scope, body, refuse, root)
        if question is None:
            return
        has_messages = may_carry_messages(scope)
        tool = None if has_messages else ""
        admission = Admission(endpoint, guard._reporter, question, tool, checks_tools=checks_tools)
        following = admission.following
        try:
            try:
                caller = await admission.admit()
            except Refused as refusal:
                await refuse(refusal)
                return
            report = admission.report
            if admission.reports_first:
                send = refuse.send = _reporting_first(report, send)
            limits = caller.claims.get("tool_calls", ())
            checked, unchecked = (limits, ()) if guard._check_tools else ((), limits)
            admitted = Admitted(
                url, endpoint, caller, report, self.sessions, unchecked, checks_tools
            )
            inspection = None
            if checked or has_messages:
                throttle = Throttle(endpoint, url, caller.token)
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
        if self.guard._check_tools and outer.unchecked_limits:
            await outer.run_within_limits(self.app, scope, body, send, refuse)
        else:
            await self.app(scope, body.receive, send)

    async def _question(
        self, scope: Scope, body: Body, refuse: Refusal, root: str
    ) -> dict[str, Any] | None:
        """The request to `/verify`; None if the caller has been refused."""
        try:
            question = self.guard._question(scope, root)
            if self.guard._needs_body(question):
                with anyio.fail_after(BODY_SECONDS):
                    self.guard._bind(question, scope, root, await body.read())
        except Refused as refusal:
            await refuse(refusal)
        except TooLong:
            await refuse(refusals.too_long(self.max_body))
        except TimeoutError:
            await refuse(Refused(408, "invalid_request", "the body did not arrive in time"))
        else:
            return question
        return None

    async def _serve_metadata(self, refuse: Refusal) -> None:
        try:
            document = await in_thread("metadata", self.guard._metadata)
        except Refused as refusal:
            await refuse(refusal)
        else:
            await refuse.answer(200, document, METADATA_HEADERS)
