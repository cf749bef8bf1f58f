"""Gets an identity provider's token from the program's `platform_token` function."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable

from ._errors import Unavailable
from ._request_binding import claims_of

ABANDON_SECONDS = 30.0
RENEW_SECONDS = 60.0


class PlatformToken:
    """Caches the identity provider's token that the program's function returns.

    Reusing the token avoids Raft writes, because a node enrols a new instance for each token that
    it has not seen before.
    """

    def __init__(self, function: Callable[[], str]) -> None:
        self._function = function
        self._call: _Call | None = None

    def get(self, not_before: float, deadline: float) -> str:
        """Return the cached token, or call the function for a new one.

        A token that was requested before `not_before`, a `time.monotonic()` value, is not reused.
        """
        call = self._call
        if not call or call.began < not_before or time.time() >= call.keep_until:
            call = self._call = _Call(self._function)
        if not call.done.wait(deadline - time.monotonic()) or not call.token:
            raise Unavailable(f"the platform_token function {call.failure}")
        return call.token


class _Call:
    """One call to the program's function.

    It runs in its own thread, so that callers can time out if the function hangs.
    """

    def __init__(self, function: Callable[[], str]) -> None:
        self.began, self.keep_until = time.monotonic(), time.time() + ABANDON_SECONDS
        self.token, self.failure, self.done = "", "did not return in time", threading.Event()
        threading.Thread(target=self._run, args=[function], daemon=True).start()

    def _run(self, function: Callable[[], object]) -> None:
        expiry = 0
        try:
            token, self.failure = function(), "returned no token: it must return a string"
            self.token = token.strip() if isinstance(token, str) else ""
            expiry = int(claims_of(self.token).get("exp", 0))
        except Exception as error:
            self.failure = re.sub(r"eyJ[\w.-]+", "…", f"raised {type(error).__name__}: {error}")
        self.keep_until = max(expiry - RENEW_SECONDS, (time.time() + expiry) / 2)
        self.done.set()
