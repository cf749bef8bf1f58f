"""Verifies a token, and then monitors it for revocation."""

from __future__ import annotations

import json
from copy import copy
from typing import Any

import anyio

from ._caller import STALE, UNKNOWN_SECONDS, Caller
from ._endpoint import Conversation, Endpoint
from ._errors import Unavailable
from ._http import Answer, Request


class Following:
    """A question about a token, whose connection stays open while work goes on."""

    def __init__(self, endpoint: Endpoint, question: dict[str, Any]) -> None:
        self._endpoint = endpoint
        self._question = question | {"follow": True}
        self._conversation: Conversation | None = None

    async def ask(self, report: str = "deferred") -> Answer:
        """Whether the token is valid now. The body is the first line.

        With `deferred`, the caller of this method reports an accepted call. With `none`, this is no
        call, but another check of running work.
        """
        await self.aclose()
        request = Request.json("/verify", self._question, ("chancery-report", report))
        self._conversation = await self._endpoint.open(
            request, patience=UNKNOWN_SECONDS, first=True
        )
        answer = self._conversation.answer
        if answer.status != 200:
            return answer
        line = await self._conversation.line()
        return Answer(answer.status, answer.headers, line or b"")

    def show(self, caller: Caller) -> None:
        """Let the caller look at the connection by itself."""
        if self._conversation is not None:
            caller._follow(self._conversation.handle())

    async def until_stopped(self, caller: Caller) -> str:
        """Wait until the work has to end; return the reason code. A restart is survived."""
        while True:
            if self._conversation is None:
                return STALE
            self.show(caller)
            try:
                line = await self._conversation.line()
            except OSError:
                line = None
            if line:
                return str(json.loads(line).get("reason", ""))
            if not await self._ask_again():
                return STALE

    async def _ask_again(self) -> bool:
        with anyio.move_on_after(UNKNOWN_SECONDS):
            while True:
                await anyio.sleep(0.1)
                try:
                    answer = await self.ask("none")
                except Unavailable:
                    return False
                if answer.status != 503:
                    return answer.status == 200
        return False

    def hand_over(self) -> Following:
        """The same connection for somebody who outlives this request."""
        successor = copy(self)
        self._conversation = None
        return successor

    async def aclose(self) -> None:
        if self._conversation is not None:
            conversation, self._conversation = self._conversation, None
            await conversation.aclose()
