"""Verifies a token, and then monitors it for revocation."""

from __future__ import annotations

import json
import marshal
import re
import socket
from collections.abc import Callable
from copy import copy
from functools import partial
from typing import Any

import anyio

from . import _reasons as reasons
from ._caller import UNKNOWN_SECONDS, Caller
from ._endpoint import Conversation, Endpoint
from ._errors import Unavailable
from ._http import CHECKS_TOOLS, DEFERRED, Answer, Request
from ._lease import LeaseConnection, Verdict, connection_to
from ._reporter import Report, Reporter


class Following:
    """Verifies one token, and monitors it for revocation while the request is handled.

    It uses the event loop's `/lease` connection. It opens a `/verify` connection of its own under
    Trio, and if the shared connection cannot be opened or has closed.
    """

    verdict: Verdict | None = None
    is_recorded = False
    """Whether the verification also adds an accepted call to the call log."""
    hit_report: Report | None = None
    """The call's record, if a node's verdict was reused for it."""
    reporter: Reporter | None = None
    """Set if the call is reported in the background, with the hits."""
    _conversation: Conversation | None = None
    _connection: LeaseConnection | None = None

    def __init__(self, endpoint: Endpoint, question: dict[str, Any], checks_tools: bool) -> None:
        self._endpoint = endpoint
        self._question = question
        self._headers = [CHECKS_TOOLS] if checks_tools else []
        self._connection = connection_to(endpoint.path, checks_tools)
        # A result that depends on the URL cannot be cached. Other results ignore the method.
        self._key = (
            None
            if "url" in question
            else (
                question.get("token"),
                question["resource"],
                question["scope"],
                question.get("require"),
                question.get("certificate_sha256"),
            )
        )

    def known(self, proof: int | None) -> dict[str, Any] | None:
        """The token's claims, if it may be accepted from memory.

        `proof` is the fingerprint of the request's DPoP proof, if it has one.
        """
        if self._connection and self._key and (verdict := self._connection.known(self._key)):
            return self._accept(verdict)
        return None

    def _accept(self, verdict: Verdict) -> dict[str, Any] | None:
        if (claims := verdict.claims) is None:
            return None
        self.verdict = verdict
        return _copy(claims)

    async def verify(self) -> dict[str, Any] | Answer:
        """The token's claims, or the refusal. The caller reports an accepted call."""
        if self._connection:
            try:
                verdict = await self._connection.ask(self._question, self._key)
            except TimeoutError as error:
                raise Unavailable(self._endpoint.explain(error)) from None
            if (claims := self._accept(verdict)) is not None:
                return claims
            if verdict.refusal:
                return verdict.refusal
        answer = await self._ask("deferred")
        return answer.json() if answer.status == 200 else answer

    def verify_blocking(self) -> dict[str, Any] | Answer:
        """Like `verify`, without an event loop. Only `ask_ended` then notices a revocation."""
        request = Request.json("/verify", self._question, DEFERRED, *self._headers)
        answer = self._endpoint.call(request, retry_for=UNKNOWN_SECONDS)
        return answer.json() if answer.status == 200 else answer

    async def _ask(self, report: str) -> Answer:
        """Call `/verify`. The returned body is the first line of the streamed response.

        With `deferred`, the caller of this method reports an accepted call. With `none`, this is no
        call, but another check of running work.
        """
        await self.aclose()
        question = self._question | {"follow": True}
        request = Request.json("/verify", question, ("chancery-report", report), *self._headers)
        self._conversation = await self._endpoint.open(
            request, retry_for=UNKNOWN_SECONDS, first=True
        )
        answer = self._conversation.answer
        if answer.status != 200:
            return answer
        line = await self._conversation.line()
        return Answer(answer.status, answer.headers, line or b"")

    def show(self, caller: Caller) -> None:
        """Let `caller.check()` poll the connection directly, even if the event loop is blocked."""
        if self.verdict:
            caller._follow(partial(self._poll, self.verdict))
        elif self._conversation is not None:
            line = self._conversation.handle()
            caller._follow(partial(_peek, line), line)

    def _poll(self, verdict: Verdict) -> str | None:
        if verdict.connection.is_inherited:
            return self.ask_ended()
        verdict.connection.poll()
        if verdict.ended is None and verdict.connection.is_closed:
            raise ConnectionError
        return verdict.ended

    def ask_ended(self) -> str | None:
        """Ask the workload agent on a new connection whether the token is still valid.

        The original connection cannot be used in a forked process, or after the response is sent.
        Returns the reason code if the work must stop, or None if it may continue.
        """
        question = {name: self._question[name] for name in ("resource", "token")}
        request, seconds = Request.json("/ended", question), UNKNOWN_SECONDS
        try:
            answer = self._endpoint.call(request, retry_for=seconds, within=seconds)
        except Unavailable:
            return reasons.STALE
        ended: str | None = answer.json().get("ended", reasons.STALE)
        return ended

    def when_needed(self, watch: Callable[[], object]) -> Callable[[], object] | None:
        """Register `watch` to be called when the token ends or its connection closes.

        This saves a task per request: `until_stopped` need not run until `watch` is called. Returns
        a function that unregisters `watch`.

        Returns None if the token was not verified on the connection to the workload agent that
        requests share. In that case, run `until_stopped` at once.
        """
        if not (verdict := self.verdict):
            return None
        verdict.listeners[watch] = None
        if verdict.is_over:
            verdict.notify()
        return partial(verdict.listeners.pop, watch, None)

    async def until_stopped(self, caller: Caller) -> str:
        """Wait until the work must stop, and return the reason code. Reconnects if needed."""
        if verdict := self.verdict:
            over = anyio.Event()
            verdict.listeners[over.set] = None
            try:
                if not verdict.is_over:
                    await over.wait()
            finally:
                verdict.listeners.pop(over.set, None)
            if verdict.ended is not None:
                return verdict.ended
        if self._conversation is None and not await self._ask_again():
            return reasons.STALE
        while self._conversation is not None:
            self.show(caller)
            try:
                line = await self._conversation.line()
            except OSError:
                line = None
            if line:
                return str(json.loads(line.decode()).get("reason", ""))
            if not await self._ask_again():
                break
        return reasons.STALE

    async def _ask_again(self) -> bool:
        with anyio.move_on_after(UNKNOWN_SECONDS):
            while True:
                await anyio.sleep(0.1)
                try:
                    answer = await self._ask("none")
                except Unavailable:
                    return False
                if answer.status != 503:
                    return answer.status == 200
        return False

    def hand_over(self) -> Following:
        """Move the connection to a new `Following`, for work that outlives this request."""
        successor = copy(self)
        self._conversation = self.verdict = None
        return successor

    def leave(self) -> bool:
        """Stop relying on the shared connection. Returns False if `aclose` is needed as well."""
        if self.verdict:
            self.verdict.leave()
            self.verdict = None
        return self._conversation is None

    async def aclose(self) -> None:
        self.leave()
        if self._conversation is not None:
            conversation, self._conversation = self._conversation, None
            with anyio.CancelScope(shield=True):
                await conversation.aclose()


def _copy(claims: dict[str, Any]) -> dict[str, Any]:
    """A fast deep copy, so that a handler cannot change the claims of later requests."""
    copied: dict[str, Any] = marshal.loads(marshal.dumps(claims))
    return copied


def _peek(line: socket.socket) -> str | None:
    try:
        waiting = line.recv(4096, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return None
    if b"{" not in waiting:
        raise ConnectionError
    reason = re.search(rb'"reason": ?"(\w+)"', waiting)
    return reason[1].decode() if reason else ""
