"""Counts the further calls of a request against a throttle. `/verify` has counted only one."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from . import _reasons as reasons
from ._caller import UNKNOWN_SECONDS
from ._direct import Checker
from ._errors import Unavailable
from ._http import Request

log = logging.getLogger("chancery")


@dataclass(eq=False)
class Deferred(Exception):
    """The calls must not run now: the agent is throttled, or the throttle cannot be checked."""

    is_throttled: bool
    retry_after: int = 1

    @property
    def reason(self) -> str:
        return reasons.AGENT_THROTTLED if self.is_throttled else reasons.STALE

    def __str__(self) -> str:
        why = "the agent is throttled" if self.is_throttled else "the token cannot be checked"
        return f"{why}; try again in {self.retry_after} s"


@dataclass(repr=False)
class Throttle:
    """The throttles of the agents in one token."""

    endpoint: Checker
    resource: str
    token: str

    async def count(self, calls: int) -> None:
        """Raises `Deferred`. The workload agent records the calls that it throttles."""
        if calls < 1:
            return
        question = {"resource": self.resource, "token": self.token, "count": calls}
        try:
            request = Request.json("/throttle", question)
            answer = await self.endpoint.call_async(request, retry_for=UNKNOWN_SECONDS)
            if answer.status not in (204, 429):
                raise Unavailable(f"{self.endpoint.path} returned {answer.status}")
        except Unavailable as error:
            log.error("a call was refused, since its throttle cannot be checked: %s", error)
            raise Deferred(is_throttled=False) from None
        if answer.status == 429:
            wait = answer.headers.get("retry-after", "")
            raise Deferred(is_throttled=True, retry_after=int(wait) if wait.isdecimal() else 1)
