"""Verifies a token at a node, and then polls for its revocation."""

from __future__ import annotations

import asyncio
import marshal
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import anyio

from . import _reasons as reasons
from ._caller import UNKNOWN_SECONDS, Caller
from ._direct import Checker, Direct
from ._errors import Unavailable
from ._following import Following
from ._http import CHECKS_TOOLS, DEFERRED, Answer, Request
from ._nodes import FAILOVER_SECONDS, Stopwatch, in_thread
from ._request_binding import claims_of
from ._reuse import key_of
from ._verdicts import Validity

POLL_SECONDS = 1.0
BRIEF_SECONDS = 0.3
"""Work that ends sooner than this causes no renewal of the lease."""


def follow(
    endpoint: Checker, question: dict[str, Any], tool: str | None, *, checks_tools: bool
) -> Following:
    """Create the object that verifies a token and then watches for its revocation.

    `tool` is the tool that is called, or None if it is known only from the request's body.
    `checks_tools` says whether the token's tool limits will be checked.
    """
    if isinstance(endpoint, Direct):
        return Polling(endpoint, question, tool, checks_tools)
    return Following(endpoint, question, checks_tools)


class Polling(Following):
    """Watches a token by polling the nodes, unless a lease makes that unnecessary.

    It holds no connection open, so `check()` works in any thread or fork, and after the response.
    """

    def __init__(
        self, direct: Direct, question: dict[str, Any], tool: str | None, checks_tools: bool
    ) -> None:
        self._direct, self._reuse = direct, direct.reuse
        self._question, self._tool = question, tool
        self._headers = [CHECKS_TOOLS] if checks_tools else []
        self._digest = key_of(question, checks_tools) if self._reuse else b""
        self._revision: int | None = None
        self._tags: tuple[str, ...] = ()
        self._validity: Validity | None = None
        """Set while the lease tells of a revocation, so that no poll is needed."""
        self._running = self._age = Stopwatch()
        self._ended: str | None = None
        self._polling_loop: asyncio.AbstractEventLoop | None = None

    def known(self, proof: int | None) -> dict[str, Any] | None:
        if not self._reuse or not (hit := self._reuse.hit(self._digest, self._question, proof)):
            return None
        verdict, self.hit_report = hit
        self._validity, self._tags = verdict.validity, verdict.validity.tags
        claims: dict[str, Any] = marshal.loads(verdict.claims)
        return claims

    async def verify(self) -> dict[str, Any] | Answer:
        return await in_thread("checks", self._verify, time.monotonic() + FAILOVER_SECONDS)

    def verify_blocking(self) -> dict[str, Any] | Answer:
        return self._verify(time.monotonic() + FAILOVER_SECONDS)

    def _verify(self, deadline: float) -> dict[str, Any] | Answer:
        # Decide whether the node logs the call as it verifies the token. That needs the tool's
        # name. It also needs a token without tool limits, because the service checks those later
        # and may refuse a call that the node logged as accepted.
        question, tool = self._question, self._tool
        has_limits = "authorization_details" in claims_of(question.get("token", ""))
        # A process that reports its hits also reports this call, which then counts once even if it
        # is checked twice.
        if self._reuse and self._reuse.reporter.takes_miss():
            self.reporter = self._reuse.reporter
        self.is_recorded = tool is not None and not has_limits and not self.reporter
        question = question | {"tool": tool} if tool and self.is_recorded else question
        headers = self._headers if self.is_recorded else [DEFERRED, *self._headers]
        request = Request.json("/verify", question, *headers)
        answer, said, self._validity = self._send(request, deadline)
        self._revision = said.get("revision")
        self._tags = tuple(said["reuse"]["tags"]) if "reuse" in said else ()
        return dict(said["body"]) if answer.status == 200 else answer

    def _send(
        self, request: Request, deadline: float
    ) -> tuple[Answer, dict[str, Any], Validity | None]:
        if self._reuse:
            return self._reuse.ask(request, deadline, self._digest, self._tags)
        return *self._direct.ask(lambda: request, deadline), None

    def show(self, caller: Caller) -> None:
        caller._follow(self.ask_ended)

    def _until_poll(self) -> float:
        """The seconds until a node must be asked whether the token is still valid."""
        if not self._reuse or not (validity := self._validity):
            return POLL_SECONDS - self._age()
        if not (lease := self._reuse.verdicts.lease_for(validity)):
            return 0
        self._age = lease.age
        return max(lease.left(), POLL_SECONDS - lease.age())

    def ask_ended(self) -> str | None:
        if self._until_poll() <= 0:
            # If this event loop already has a poll running in a thread, accept an older answer
            # instead of blocking the loop with a second poll.
            is_polling = self._polling_loop and self._polling_loop is asyncio._get_running_loop()
            if not is_polling or self._age() >= UNKNOWN_SECONDS:
                self._ask_until(time.monotonic() + UNKNOWN_SECONDS - POLL_SECONDS)
        elif self._reuse and self._validity and self._running() >= BRIEF_SECONDS:
            self._reuse.keep_lease()
        return self._ended

    def _ask_until(self, deadline: float) -> None:
        question = {name: self._question[name] for name in ("resource", "token")}
        if validity := self._validity:
            self._revision = max(self._revision or 0, validity.revision)
        request = Request.json("/ended", question | {"revision": self._revision})
        while self._ended is None:
            age = Stopwatch()
            with suppress(Unavailable):
                answer, said, validity = self._send(request, deadline)
                if (ended := answer.json().get("ended", reasons.STALE)) != reasons.STALE:
                    self._ended = self._ended or ended
                    self._age, self._revision, self._validity = age, said.get("revision"), validity
                    return
            if time.monotonic() + 0.25 >= deadline:
                self._ended = reasons.STALE
            else:
                time.sleep(0.25)

    def when_needed(self, watch: Callable[[], object]) -> Callable[[], object] | None:
        loop = asyncio._get_running_loop()
        seconds = BRIEF_SECONDS if self._validity else POLL_SECONDS - self._age()
        return loop.call_later(seconds, watch).cancel if loop else None

    async def until_stopped(self, caller: Caller) -> str:
        if self._validity:
            await anyio.sleep(max(BRIEF_SECONDS - self._running(), 0))
        while self._ended is None:
            if (wait := self._until_poll()) > 0:
                await self._sleep(wait)
                continue
            deadline = time.monotonic() + UNKNOWN_SECONDS - POLL_SECONDS
            self._polling_loop = asyncio._get_running_loop()
            try:
                await in_thread("polls", self._ask_until, deadline)
            finally:
                self._polling_loop = None
        return self._ended

    async def _sleep(self, seconds: float) -> None:
        """Under asyncio, return early if a renewal shows that the token may have been revoked."""
        if not self._reuse or not (validity := self._validity):
            await anyio.sleep(seconds)
            return
        in_doubt, loop = anyio.Event(), asyncio._get_running_loop()
        wake = partial(loop.call_soon_threadsafe, in_doubt.set) if loop else lambda: None
        with self._reuse.watching(validity, wake), anyio.move_on_after(seconds):
            await in_doubt.wait()

    def hand_over(self) -> Following:
        return self
