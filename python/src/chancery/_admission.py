"""Decides whether a call may be served. Every kind of server checks its calls here."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from . import _proofs
from . import _reasons as reasons
from . import _refusals as refusals
from ._caller import Caller
from ._direct import Checker, Direct, Misconfigured
from ._errors import NotAllowed, Unavailable
from ._http import Answer
from ._polling import follow
from ._refusals import Refused
from ._reporter import Report, Reporter
from ._tool_limits import LIMITS_NOT_CHECKED


class Admission:
    """Verifies, throttles and reports one call.

    Args:
        question: The request to `/verify`.
        tool: The tool that is called, or None if it is known only from the request's body.
        checks_tools: Whether to tell the verifier that the token's tool limits will be checked.
        refuses_limits: Refuse tool limits even if an operator has declared that they are checked.
        arguments: The tool's arguments, to check them against the token's tool limits.
    """

    report: Report
    """The record of an admitted call."""

    def __init__(
        self,
        endpoint: Checker,
        reporter: Reporter,
        question: dict[str, Any],
        tool: str | None,
        *,
        checks_tools: bool,
        refuses_limits: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        self.following = follow(endpoint, question, tool, checks_tools=checks_tools)
        self.reports_first = isinstance(endpoint, Direct)
        """Whether to send the report before the response, after which a process may be frozen."""
        self._reporter, self._question = reporter, question
        self._tool, self._arguments = tool or "", arguments
        self._refuses_limits = refuses_limits
        self._proof = _proofs.fingerprint(question["dpop"]) if "dpop" in question else None
        self._has_report = False

    async def admit(self) -> Caller:
        """Raises `Refused`. In any case, the user of this method must close `following`."""
        try:
            return self._accept(self._known() or await self.following.verify())
        except Unavailable as error:
            raise _unchecked(error) from None
        except Refused:
            await self.send_report()
            raise

    def admit_blocking(self) -> Caller:
        """Like `admit`, without an event loop. It leaves nothing to close."""
        try:
            caller = self._accept(self._known() or self.following.verify_blocking())
        except Unavailable as error:
            raise _unchecked(error) from None
        except Refused:
            self.send_report_blocking()
            raise
        finally:
            self.following.leave()
        caller._follow(self.following.ask_ended)
        caller._has_watcher = False
        return caller

    async def send_report(self) -> None:
        if self._has_report and self.reports_first:
            await self.report.send()

    def send_report_blocking(self) -> None:
        if self._has_report and self.reports_first:
            self.report.send_blocking()

    def _known(self) -> dict[str, Any] | None:
        if self._proof is not None and self._proof in _proofs.accepted:
            raise _replayed(self._begin_report())
        return self.following.known(self._proof)

    def _accept(self, claims: dict[str, Any] | Answer) -> Caller:
        if isinstance(claims, Answer):
            raise refusals.as_answered(claims)
        report = self._begin_report()
        is_hit = self.following.hit_report is not None
        # Reporting may have closed while a node checked the call, because the process is ending.
        if is_hit or (self.following.reporter and self.following.reporter.is_promised()):
            self.reports_first = False
        if not is_hit and self._proof is not None and not _proofs.accepted.add(self._proof):
            raise _replayed(report)
        # The event loop may have been blocked since the token was verified.
        if self.following.verdict and (ended := self.following.verdict.ended):
            report.refuse(ended)
            if ended == reasons.STALE:
                raise refusals.unknown()
            raise refusals.challenged(401, "invalid_token", "the token is no longer valid")
        if self._refuses_limits and claims.get("tool_calls"):
            report.refuse(reasons.TOOL_LIMITS_NOT_CHECKED)
            raise refusals.not_allowed(LIMITS_NOT_CHECKED)
        caller = Caller(claims, self._question.get("token", ""), report)
        if self._arguments is not None:
            try:
                caller.check_tool(self._tool, self._arguments)
            except NotAllowed as error:
                raise refusals.not_allowed(str(error)) from None
        return caller

    def _begin_report(self) -> Report:
        question, following = self._question, self.following
        call = question["resource"], question.get("token", ""), question["method"]
        reporter = following.reporter or self._reporter
        self.report = following.hit_report or Report(reporter, *call, following.is_recorded)
        self._has_report = True
        if self._tool:
            self.report.name([(question["method"], self._tool)])
        return self.report


def _replayed(report: Report) -> Refused:
    report.refuse(reasons.INVALID_DPOP_PROOF)
    why = "the DPoP proof was used before: make a new one"
    return refusals.challenged(401, "invalid_dpop_proof", why)


def _unchecked(error: Unavailable) -> Refused:
    if error.reason == reasons.EVERYTHING_SUSPENDED:
        # The service cannot get its own token for verification. No caller's token is valid either.
        challenge = 'Bearer error="invalid_token"'
        return Refused(401, "invalid_token", "the token is not accepted", challenge)
    refusals.log_unchecked(error)
    if isinstance(error, Misconfigured):
        return Refused(500, "server_error", "this service cannot check tokens")
    return refusals.unknown()
