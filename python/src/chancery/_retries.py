"""Decides when a client waits, and when it sends a request again. It does no I/O."""

from __future__ import annotations

import time
from collections.abc import Hashable, Mapping
from email.utils import mktime_tz, parsedate_tz

SHORTEST_WAIT = 0.1
MAX_ATTEMPTS = 16
"""httpx counts retries as redirects, of which it allows 20."""
MAX_HOLDS = 10_000

_holds: dict[Hashable, float] = {}
"""When each backoff ends. It is global, since programs often create an `Auth` per call."""


class Retries:
    """The retries of one call: one after a 401, and as many after a 429 as `max_wait` allows.

    Calls with the same `key` are throttled together.
    """

    def __init__(self, key: Hashable, max_wait: float) -> None:
        self._key = key
        self._left = max_wait
        self._hold: float | None = None
        self._attempts = 0
        self.may_renew = True
        self.refused: str | None = None
        """The token that got a 401."""
        self.target: tuple[str, str, bytes] = ("", "", b"")
        """The method, URL and body that the last attempt was authorized for."""
        self.interrupted: str | None = None
        """The token of work that the service stopped. That request is never repeated."""

    def pause(self) -> float:
        """Seconds to wait before the next attempt."""
        self._hold = _holds.get(self._key)
        wanted = 0.0 if self._hold is None else self._hold - time.monotonic()
        seconds = max(0.0, min(wanted, self._left))
        self._left -= seconds
        return seconds

    def spend(self, seconds: float) -> bool:
        """Take a wait from what is left of `max_wait`. Returns whether there was enough."""
        if seconds > self._left:
            return False
        self._left -= seconds
        return True

    def should_retry(self, status: int, headers: Mapping[str, str]) -> bool:
        """Note a response, and return whether it calls for another attempt."""
        self._attempts += 1
        if status == 429:
            seconds = retry_after(headers)
            if seconds is None:
                return False
            if len(_holds) >= MAX_HOLDS:
                _holds.clear()
            _holds[self._key] = time.monotonic() + seconds
            return seconds <= self._left and self._attempts < MAX_ATTEMPTS
        # Keep a backoff that began after this attempt: it is newer than this response.
        if self._hold is not None and _holds.get(self._key) == self._hold:
            _holds.pop(self._key, None)
        if status == 401 and self.may_renew:
            self.may_renew = False
            return True
        return False


def retry_after(headers: Mapping[str, str]) -> float | None:
    """`Retry-After` (RFC 9110 §10.2.3) in seconds; None if it is missing or malformed."""
    value = headers.get("retry-after", "").strip()
    try:
        if value.isdecimal():
            return max(float(value), SHORTEST_WAIT)
        date = parsedate_tz(value)
        return max(mktime_tz(date) - time.time(), SHORTEST_WAIT) if date else None
    except ValueError, OverflowError:
        return None
