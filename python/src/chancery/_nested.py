"""A `protect` inside another one for the same URL.

It adds requirements, but must not redeem a token or count a call a second time. The outer one
monitors the token and cancels the work.
"""

from __future__ import annotations

from dataclasses import dataclass

from . import _reasons as reasons
from . import _refusals as refusals
from ._asgi import ASGIApp, Message, Refusal, Scope, Send
from ._body import Body
from ._caller import Caller
from ._direct import Checker
from ._inspection import Inspection
from ._reporter import Report
from ._request_binding import PerRequest, is_request_bound, satisfies
from ._sse import session_key
from ._tool_limits import LIMITS_NOT_CHECKED, Limits
from ._work import Sessions

ADMITTED = "chancery.admitted"
"""The key of `Admitted` in an ASGI scope."""


@dataclass(repr=False)
class Admitted:
    """A request that a `protect` has admitted."""

    url: str
    endpoint: Checker
    caller: Caller
    report: Report
    sessions: Sessions
    unchecked_limits: Limits
    """The token's tool limits, if that `protect` leaves them to the app."""
    checks_tools: bool
    """Whether that `protect` told the verifier that tool limits are checked."""

    async def meets(
        self, scopes: str, require: PerRequest | None, checks_tools: bool, refuse: Refusal
    ) -> bool:
        """Check the inner requirements. Sends a refusal and returns False if they are not met."""
        token = self.caller.token
        if missing := " ".join(it for it in scopes.split() if it not in self.caller.scopes):
            self.report.refuse(reasons.INSUFFICIENT_SCOPE)
            await refuse(refusals.insufficient_scope(missing))
        elif require and not satisfies(token, require):
            is_bound = is_request_bound(token)
            self.report.refuse(reasons.NOT_SINGLE_USE if is_bound else reasons.NOT_FOR_ONE_REQUEST)
            kind = require.replace("_", "-")
            why = f"this request needs a {kind} token"
            await refuse(refusals.challenged(401, "invalid_token", why))
        elif self.checks_tools and not checks_tools and self.caller.claims.get("tool_calls"):
            self.report.refuse(reasons.TOOL_LIMITS_NOT_CHECKED)
            await refuse(refusals.not_allowed(LIMITS_NOT_CHECKED))
        else:
            return True
        return False

    async def run_within_limits(
        self, app: ASGIApp, scope: Scope, body: Body, send: Send, refuse: Refusal
    ) -> None:
        """Run the app, and enforce the tool limits that are still unchecked."""
        inspection = Inspection(scope, body, self.unchecked_limits, self.report, throttle=None)

        async def receive() -> Message:
            return await inspection.receive(send)

        key = session_key(self.caller, scope.get("query_string", b""))
        if await inspection.admit(refuse, self.sessions.streams.get(key)):
            await app(scope, receive, send)
