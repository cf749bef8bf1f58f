"""Verifies a token at a node, and then polls for its revocation."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import anyio

from . import _reasons as reasons
from ._caller import UNKNOWN_SECONDS, Caller
from ._direct import Checker, Direct
from ._errors import Unavailable
from ._following import Following
from ._http import CHECKS_TOOLS, Answer, Request
from ._nodes import FAILOVER_SECONDS, in_thread, stopwatch
from ._request_binding import claims_of

POLL_SECONDS = 1.0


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
    """Watches a token by polling the nodes.

    It holds no connection open, so `check()` works in any thread or fork, and after the response.
    """

    def __init__(
        self, direct: Direct, question: dict[str, Any], tool: str | None, checks_tools: bool
    ) -> None:
        self._direct = direct
        self._headers = [CHECKS_TOOLS] if checks_tools else []
        # Decide whether the node logs the call as it verifies the token. That needs the tool's
        # name. It also needs a token without tool limits, because the service checks those later
        # and may refuse a call that the node logged as accepted.
        has_limits = "authorization_details" in claims_of(question.get("token", ""))
        self.is_recorded = tool is not None and not has_limits
        self._question = question | {"tool": tool} if tool and self.is_recorded else question
        self._revision: int | None = None
        self._age = stopwatch()
        self._ended: str | None = None
        self._polling_loop: asyncio.AbstractEventLoop | None = None

    async def verify(self) -> dict[str, Any] | Answer:
        headers = [] if self.is_recorded else [("chancery-report", "deferred")]
        request = Request.json("/verify", self._question, *headers, *self._headers)
        deadline = time.monotonic() + FAILOVER_SECONDS
        answer, self._revision = await in_thread("checks", self._direct.ask, request, deadline)
        return answer.json() if answer.status == 200 else answer

    def show(self, caller: Caller) -> None:
        caller._follow(self.ask_ended)

    def ask_ended(self) -> str | None:
        # If this event loop already has a poll running in a thread, accept an older answer instead
        # of blocking the loop with a second poll.
        is_polling = self._polling_loop and self._polling_loop is asyncio._get_running_loop()
        if self._age() >= (UNKNOWN_SECONDS if is_polling else POLL_SECONDS):
            self._ask_until(time.monotonic() + UNKNOWN_SECONDS - POLL_SECONDS)
        return self._ended

    def _ask_until(self, deadline: float) -> None:
        question = {name: self._question[name] for name in ("resource", "token")}
        request = Request.json("/ended", question | {"revision": self._revision})
        while self._ended is None:
            age = stopwatch()
            with suppress(Unavailable):
                answer, revision = self._direct.ask(request, deadline)
                if (ended := answer.json().get("ended", reasons.STALE)) != reasons.STALE:
                    self._age, self._revision, self._ended = age, revision, self._ended or ended
                    return
            if time.monotonic() + 0.25 >= deadline:
                self._ended = reasons.STALE
            else:
                time.sleep(0.25)

    def when_needed(self, watch: Callable[[], object]) -> Callable[[], object] | None:
        loop = asyncio._get_running_loop()
        return loop.call_later(POLL_SECONDS - self._age(), watch).cancel if loop else None

    async def until_stopped(self, caller: Caller) -> str:
        while self._ended is None:
            if (wait := POLL_SECONDS - self._age()) > 0:
                await anyio.sleep(wait)
                continue
            deadline = time.monotonic() + UNKNOWN_SECONDS - POLL_SECONDS
            self._polling_loop = asyncio._get_running_loop()
            try:
                await in_thread("polls", self._ask_until, deadline)
            finally:
                self._polling_loop = None
        return self._ended

    def hand_over(self) -> Following:
        return self
