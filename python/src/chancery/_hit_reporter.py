"""Reports the calls of a process that reuses verdicts.

These reports are numbered, so a repeated one counts once. An *open* report promises another within
five seconds, so a process that is killed leaves a gap in the call log. A call is left to a later
report only while a node holds such a promise.
"""

from __future__ import annotations

import json
import math
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

from ._direct import Direct, Misconfigured
from ._errors import ChanceryError
from ._http import Request
from ._nodes import Stopwatch
from ._reporter import SEND_SECONDS, TICK_SECONDS, Call, Reporter, reporters, take_batch

REPORT_SECONDS = 2.0
PROMISE_SECONDS = 5.0
OVERDUE_SECONDS = 10.0
"""The gap that a broken promise leaves in the call log covers at least this long."""
IDLE_SECONDS = 10.0
MANY_CALLS = 2_000
"""So many waiting calls are reported early."""
TOO_MANY_CALLS = 10_000
"""While so many calls wait, nodes check and record all further ones."""


class HitReporter(Reporter):
    """Its thread runs while reporting is open."""

    def __init__(self, direct: Direct) -> None:
        super().__init__(direct)
        self._direct = direct
        reporters[self] = self

    def reset(self) -> None:
        super().reset()
        self._process = secrets.randbits(53)
        self._sequence = 0
        self._unconfirmed: deque[tuple[Request, int]] = deque()
        """Each report, with its number of calls, is repeated unchanged until a node confirms it."""
        self._must_close = False
        """Whether a node may hold a promise."""
        self._promise: Stopwatch | None = None
        """Runs since the last open report that left no due call unconfirmed."""
        self._last_wanted = -math.inf
        self._attempted = threading.Condition(self.lock)

    def allows_hit(self) -> bool:
        """Whether a verdict may be reused now. Opens reporting for later calls. Hold `lock`."""
        self._want()
        promise = self._promise
        is_promised = promise is not None and promise() < PROMISE_SECONDS
        return is_promised and len(self._waiting) < TOO_MANY_CALLS

    def takes_miss(self) -> bool:
        """Whether to report a call that a node is about to check. Waits for reporting to open."""
        with self.lock:
            self._want()
            self._attempted.wait_for(
                lambda: self.is_promised() or self._is_failing or not self._is_running, SEND_SECONDS
            )
            return self.is_promised() and len(self._waiting) < TOO_MANY_CALLS

    def is_promised(self) -> bool:
        promise = self._promise
        return promise is not None and promise() < OVERDUE_SECONDS

    def _want(self) -> None:
        self._last_wanted = time.monotonic()
        if not self._is_running and threading.main_thread().is_alive():
            self._start()

    def flush(self, until: float = math.inf) -> None:
        """Send the calls that are due by `until`. Without it, send all and close the reporting."""
        is_open = until < math.inf
        with self._sending:
            if not is_open:
                with self.lock:
                    self._promise, self._last_wanted = None, -math.inf
            try:
                self._send_unconfirmed()
                promise = Stopwatch()
                self._send(_merged(self._take(until)), is_open)
            except (ChanceryError, ConnectionError) as error:
                if isinstance(error, Misconfigured):
                    self._promise = None
                self._failed(error)
            else:
                self._promise = promise if is_open else None
                self._must_close, self._is_failing = is_open, False
            with self.lock:
                self._attempted.notify_all()

    def _send(self, calls: deque[Call], is_open: bool) -> None:
        was_open, self._must_close = self._must_close, True
        with self.lock:
            dropped, self._dropped = self._dropped, 0
        if not (calls or dropped) and (is_open or was_open):
            # Each attempt gets a new number, because a node remembers that it failed to store the
            # promise.
            self._deliver(partial(self._numbered, "[]", is_open, 0))
        while calls or dropped:
            taken, tokens = take_batch(calls)
            request = self._numbered(tokens, is_open or bool(calls), dropped)
            self._unconfirmed.append((request, dropped + sum(call.count for call in taken)))
            dropped = 0
        self._send_unconfirmed()

    def _send_unconfirmed(self) -> None:
        while self._unconfirmed:
            try:
                self._deliver(lambda: self._unconfirmed[0][0])
            except Misconfigured:
                # The cluster may never take this report, which must not hold up later ones.
                self.drop(self._unconfirmed.popleft()[1])
                raise
            self._unconfirmed.popleft()

    def _numbered(self, tokens: str, is_open: bool, dropped: int) -> Request:
        self._sequence += 1
        number = json.dumps({"process": self._process, "sequence": self._sequence, "open": is_open})
        body = f'{{"tokens": {tokens}, "dropped": {dropped}, "number": {number}}}'
        return Request("POST", "/calls", "application/json", body.encode())

    def _deliver(self, prepare: Callable[[], Request]) -> None:
        answer = self._direct.ask(prepare, time.monotonic() + SEND_SECONDS)[0]
        if answer.status != 204:
            why = answer.json().get("error_description")
            raise ConnectionError(why or f"it returned {answer.status}")

    def _run(self) -> None:
        due = 0.0
        while True:
            now, is_exiting = time.monotonic(), not threading.main_thread().is_alive()
            has_many = len(self._waiting) >= MANY_CALLS and not self._is_failing
            if is_exiting or has_many or now >= due or not self._must_close:
                is_idle = not self._waiting and now - self._last_wanted >= IDLE_SECONDS
                self.flush(math.inf if is_exiting or is_idle else now)
                due = now + REPORT_SECONDS
            with self.lock:
                # Closing resets `_last_wanted`, so a later time is that of a call since then.
                is_wanted = self._last_wanted > -math.inf and not is_exiting
                has_work = self._must_close or self._waiting or is_wanted
                if (is_exiting and self._is_failing) or not has_work:
                    self._is_running = False
                    self._attempted.notify_all()
                    return
            time.sleep(TICK_SECONDS)


def _merged(calls: Iterable[Call]) -> deque[Call]:
    """One counted call for each token, method, tool and outcome."""
    merged: dict[tuple[str, str, str, str, str], Call] = {}
    for call in calls:
        key = call.resource, call.token, call.method, call.tool, call.reason
        if first := merged.get(key):
            first.count += 1
        else:
            merged[key] = first = Call(*key)
            first.time_ms = call.time_ms
    return deque(merged.values())
