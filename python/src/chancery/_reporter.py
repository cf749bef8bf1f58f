"""Reports calls to the call log (`/calls`) in batches, from a background thread.

A report needs only the call's token, so it works however that token was verified.

The thread runs only while calls are queued. It is not a daemon thread, so a process sends its
queued calls before it exits. An `atexit` handler would not be enough, because `multiprocessing`
workers skip those handlers.
"""

from __future__ import annotations

import _thread
import json
import logging
import math
import os
import re
import signal
import threading
import time
from collections import deque
from contextlib import suppress
from functools import lru_cache

import anyio

from . import _reasons as reasons
from ._direct import Checker
from ._http import Request
from ._nodes import in_thread

log = logging.getLogger("chancery")
MAX_WAITING = 20_000
MAX_MESSAGES = 100
"""Further messages of one request count as dropped, so that no request fills the buffer."""
MAX_BATCH_BYTES = 60_000
TICK_SECONDS = 0.2
OUTCOME_SECONDS = 0.5
"""How long the report of a running call waits for its handler to name a tool or to refuse."""
SEND_SECONDS = 5.0
TERMINATE_SECONDS = 2.0


class Call:
    """One call. It may be amended, under the reporter's lock, until it is taken for sending."""

    __slots__ = (
        "count",
        "due",
        "is_taken",
        "method",
        "reason",
        "resource",
        "time_ms",
        "token",
        "tool",
    )

    def __init__(
        self, resource: str, token: str, method: str, tool: str = "", reason: str = ""
    ) -> None:
        self.resource = resource
        self.token = token
        self.method = method
        self.tool = tool
        self.reason = reason
        """Why it was refused; empty if it was accepted."""
        self.count = 1
        self.time_ms = time.time_ns() // 1_000_000
        self.due = time.monotonic() + OUTCOME_SECONDS
        self.is_taken = False


class Reporter:
    """This process's queue of calls to report to one workload agent or cluster."""

    def __init__(self, endpoint: Checker) -> None:
        self._endpoint = endpoint
        self.reset()

    def reset(self) -> None:
        """Start empty. After a fork, the waiting calls are the parent's to report."""
        self.lock = threading.RLock()
        self._sending = threading.Lock()
        self._waiting: list[Call] = []
        self._dropped = 0
        self._is_running = False
        self._is_failing = False
        self.needs_handler = False
        """Set in a fork, until its first call installs the SIGTERM handler again."""

    def add(self, call: Call) -> None:
        with self.lock:
            if len(self._waiting) >= MAX_WAITING:
                self._dropped += 1
                call.is_taken = True
                return
            self._waiting.append(call)
            if not self._is_running:
                self._start()

    def _start(self) -> None:
        if self.needs_handler:
            self.needs_handler = False
            _handle_sigterm()
        # If no thread can be started, the next call tries again.
        with suppress(RuntimeError):
            threading.Thread(target=self._run, name="chancery-calls", daemon=False).start()
            self._is_running = True

    def is_promised(self) -> bool:
        """Whether the call log would show a gap if a call that is added now were never sent."""
        return False

    def drop(self, count: int) -> None:
        with self.lock:
            self._dropped += count

    def flush(self, until: float = math.inf) -> None:
        """Send the calls that are due by `until`."""
        with self._sending:
            calls = self._take(until)
            while calls and self._send_batch(calls):
                pass
            with self.lock:
                self._waiting[:0] = calls
                self._dropped += len(self._waiting[MAX_WAITING:])
                del self._waiting[MAX_WAITING:]

    def _take(self, until: float) -> deque[Call]:
        with self.lock:
            # `due` changes without the lock, so it is read only once.
            calls = deque([it for it in self._waiting if it.is_taken or it.due <= until])
            for call in calls:
                call.is_taken = True
            self._waiting = [call for call in self._waiting if not call.is_taken]
        return calls

    def _run(self) -> None:
        while True:
            time.sleep(TICK_SECONDS)
            is_exiting = not threading.main_thread().is_alive()
            self.flush(math.inf if is_exiting else time.monotonic())
            with self.lock:
                if is_exiting or not self._waiting:
                    self._is_running = False
                    return

    def _send_batch(self, calls: deque[Call]) -> bool:
        """Send one batch. `/calls` is not idempotent, so retry only if nothing was recorded."""
        taken, tokens = take_batch(calls)
        with self.lock:
            dropped, self._dropped = self._dropped, 0
        body = f'{{"tokens": {tokens}, "dropped": {dropped}}}'.encode()
        request = Request("POST", "/calls", "application/json", body)
        try:
            answer = self._endpoint.deliver(request, SEND_SECONDS)
            if answer.status == 503:
                calls.extendleft(reversed(taken))
                taken = []
            if answer.status != 204:
                why = answer.json().get("error_description")
                raise ConnectionError(why or f"it returned {answer.status}")
        except OSError as error:
            self.drop(dropped + len(taken))
            return self._failed(error)
        self._is_failing = False
        return True

    def _failed(self, error: Exception) -> bool:
        if not self._is_failing:
            log.warning("cannot report calls to %s: %s", self._endpoint.path, error)
        self._is_failing = True
        return False


def take_batch(calls: deque[Call]) -> tuple[list[Call], str]:
    """Remove as many calls as fit into one request. Returns them, and their JSON by token."""
    groups: dict[tuple[str, str], tuple[str, list[str]]] = {}
    taken: list[Call] = []
    size = 0
    while calls:
        call = calls[0]
        key = call.resource, call.token
        members = _members(call.method[:64], call.tool[:128], call.reason)
        count = f'"count": {call.count}, ' if call.count > 1 else ""
        entry = f'{{"time_ms": {call.time_ms}, {count}{members}}}'
        size += len(entry) + 2
        group = groups.get(key)
        if group is None:
            group = f'"resource": {json.dumps(key[0])}, "token": {json.dumps(key[1])}', []
            size += len(group[0]) + len('{, "calls": []}, ')
        if groups and size > MAX_BATCH_BYTES:
            break
        groups.setdefault(key, group)[1].append(entry)
        taken.append(calls.popleft())
    tokens = (f'{{{head}, "calls": [{",".join(entries)}]}}' for head, entries in groups.values())
    return taken, f"[{','.join(tokens)}]"


@lru_cache(maxsize=1024)
def _members(method: str, tool: str, reason: str) -> str:
    """The JSON members that many calls share."""
    texts = {"method": method, "tool": tool, "reason": reason}
    members = {name: re.sub(r"[^!-~]", "?", text) for name, text in texts.items() if text}
    return json.dumps({"outcome": "refused" if reason else "accepted", **members})[1:-1]


reporters: dict[object, Reporter] = {}
"""Every reporter of this process. Each is reset in a fork, and flushed at SIGTERM."""


def reporter_for(endpoint: Checker) -> Reporter:
    _handle_sigterm()
    return reporters.setdefault(endpoint, Reporter(endpoint))


def _handle_sigterm() -> None:
    # Only the main thread may set a handler. A program's own handler stays in place.
    with suppress(ValueError):
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, _terminate)


def _terminate(number: int, _frame: object) -> None:
    """Send the waiting calls, and then die of the signal."""
    # A later handler may call the one that it replaced. It then decides when to exit.
    if signal.getsignal(number) is not _terminate:
        return
    signal.signal(number, signal.SIG_DFL)

    def flush_and_die() -> None:
        try:
            for reporter in list(reporters.values()):
                reporter.flush()
        finally:
            os.kill(os.getpid(), number)

    def die_at_deadline() -> None:
        time.sleep(TERMINATE_SECONDS)
        os.kill(os.getpid(), number)

    # `threading.Thread` needs locks that the interrupted code may hold.
    try:
        _thread.start_new_thread(die_at_deadline, ())
        _thread.start_new_thread(flush_and_die, ())
    except RuntimeError:
        os.kill(os.getpid(), number)
    # That code may also hold a reporter's lock. It continues if the flush has to wait for it.
    time.sleep(TERMINATE_SECONDS / 2)


_forking = threading.local()


def _block_sigterm() -> None:
    """Python discards a signal for a handler of its own that reaches a child during the fork."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def _unblock_sigterm() -> None:
    if signal.SIGTERM not in getattr(_forking, "mask", [signal.SIGTERM]):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _start_fork() -> None:
    """Let SIGTERM kill a fork that has no calls to report.

    A Python handler does not run if the signal arrives just before a blocking call. An idle worker
    of a `multiprocessing.Pool` would then survive, and its parent would wait forever.
    """
    has_handler = signal.getsignal(signal.SIGTERM) is _terminate
    if has_handler:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    for reporter in reporters.values():
        needs_handler = has_handler or reporter.needs_handler
        reporter.reset()
        reporter.needs_handler = needs_handler
    _unblock_sigterm()


os.register_at_fork(
    before=_block_sigterm, after_in_parent=_unblock_sigterm, after_in_child=_start_fork
)


class Report:
    """The calls of one admitted request: one call, or one for each MCP message in it."""

    def __init__(
        self, reporter: Reporter, resource: str, token: str, method: str, is_recorded: bool
    ) -> None:
        self._reporter = reporter
        self._has_news = not is_recorded
        self._first = Call(resource, token, method)
        self._calls = [self._first]
        self._first.is_taken = is_recorded
        if not is_recorded:
            reporter.add(self._first)

    def await_body(self, seconds: float = math.inf) -> None:
        """Delay the report until the body has arrived, so that it can name the tool."""
        self._first.due = time.monotonic() + seconds

    def name(self, messages: list[tuple[str, str]], reason: str = "") -> None:
        """Note the method and the tool of each message in the body, and why it was refused."""
        with self._reporter.lock:
            first = self._first
            first.due = time.monotonic() + OUTCOME_SECONDS
            # If the first call has been sent, it stands for the first message.
            first.method, first.tool = messages[0] if messages else (first.method, "")
            if reason:
                self.refuse(reason)
            self._calls += self._add(messages[1:], reason)

    def add_frame(self, messages: list[tuple[str, str]], reason: str) -> None:
        """Like `name`, for messages that are calls of their own, as on a WebSocket."""
        if messages or reason:
            with self._reporter.lock:
                self._calls = self._add(messages or [(self._first.method, "")], reason)

    def checked(self, tool: str, *, is_allowed: bool) -> None:
        """Note a handler's decision."""
        if not is_allowed:
            self.refuse(reasons.TOOL_CALL_NOT_ALLOWED, tool)
            return
        with self._reporter.lock:
            call = self._call_of(tool)
            if not call.reason and not call.is_taken:
                call.tool = call.tool or tool

    def refuse(self, reason: str, tool: str = "") -> None:
        """Note a refusal. If the call is already reported, the refusal is added as another."""
        with self._reporter.lock:
            call = self._call_of(tool)
            if call.reason:
                return
            if call.is_taken:
                refused = self._add([(call.method, tool or call.tool)], reason)
                self._calls[self._calls.index(call)] = refused[0]
            else:
                call.tool, call.reason = tool or call.tool, reason

    def end(self) -> None:
        """Mark the outcome as final, so that the calls can be sent."""
        self._first.due = 0.0
        for call in self._calls:
            call.due = 0.0

    async def send(self) -> None:
        """Report this request's calls at once, instead of in a later batch.

        A later batch might never be sent, because a serverless platform may freeze the process as
        soon as it has responded.
        """
        if self._has_news:
            self._has_news = False
            self.end()
            with anyio.move_on_after(SEND_SECONDS, shield=True):
                await in_thread("reports", self._reporter.flush, 0.0)

    def send_blocking(self) -> None:
        if self._has_news:
            self._has_news = False
            self.end()
            self._reporter.flush(0.0)

    def _call_of(self, tool: str) -> Call:
        return next((call for call in self._calls if call.tool == tool), self._calls[0])

    def _add(self, messages: list[tuple[str, str]], reason: str) -> list[Call]:
        resource, token = self._first.resource, self._first.token
        calls = [Call(resource, token, *message, reason) for message in messages[:MAX_MESSAGES]]
        for call in calls:
            self._reporter.add(call)
            self._has_news = True
        self._reporter.drop(len(messages) - len(calls))
        return calls
