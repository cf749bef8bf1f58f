"""Runs the app for one request, and cancels it when the caller's token is revoked."""

from __future__ import annotations

import asyncio
import logging
import sys
from contextvars import copy_context
from functools import cache, partial

import anyio

from . import _refusals as refusals
from ._asgi import ASGIApp, Message, Receive, Refusal, Scope, Send
from ._body import Body
from ._caller import Caller, current
from ._errors import NotAllowed, Stopped, find
from ._following import Following
from ._holds import end_request
from ._inspection import Inspection
from ._mcp import Ambiguous, CallIds, SessionCalls
from ._sse import EventStream, SessionKey, announced_session, session_key
from ._throttle import Deferred

log = logging.getLogger("chancery")
WIND_DOWN_SECONDS = 5.0
"""How long an MCP server may take to answer a call that was cancelled."""
DETACHED_SECONDS = 3600.0
"""How long a tool call may outlive its HTTP request before it is cancelled."""
MAX_DETACHED = 1000
"""The most requests whose tool calls outlive them. Beyond it, the oldest is cancelled early."""
INVALID_REQUEST = -32600

_tasks: set[asyncio.Task[None]] = set()


@cache
def _asyncio_scope() -> type[anyio.CancelScope]:
    """AnyIO's cancel scope class for asyncio, to avoid detecting the backend for each request."""
    return type(anyio.CancelScope())


class Sessions:
    """What all requests to one app share."""

    def __init__(self, app: ASGIApp) -> None:
        self.ids = CallIds()
        self.no_calls = SessionCalls(app, {"headers": ()}, self.ids, None)
        """For requests without MCP messages. It has no session, so it stays empty."""
        self.detached: dict[Work, anyio.CancelScope] = {}
        self.streams: dict[SessionKey | None, EventStream] = {}


class Work:
    """One request that an app handles."""

    def __init__(
        self,
        app: ASGIApp,
        sessions: Sessions,
        following: Following,
        caller: Caller,
        inspection: Inspection | None,
    ) -> None:
        self._app = app
        self._sessions = sessions
        self._following = following
        self._caller = caller
        self._inspection = inspection
        self._work = _asyncio_scope()() if asyncio._get_running_loop() else anyio.CancelScope()
        self._watcher: asyncio.Task[None] | None = None
        self._watching: anyio.CancelScope | None = None
        self._has_begun = False
        self._status = 0
        self._has_succeeded = False
        """Whether the app has sent the whole of a response that is not an error."""
        self._is_replaced = False
        """Whether the app's response was replaced by a refusal."""
        self._may_open_stream = False
        self._stream: EventStream | None = None
        self._withheld: Ambiguous | Deferred | None = None
        """Why the app did not get the end of the body."""

    async def run(self, scope: Scope, body: Body, send: Send, refuse: Refusal) -> None:
        """Let the app answer; cancel it when the caller's token is revoked."""
        self._may_open_stream = scope.get("method") == "GET"
        # Without an inspection of the body, there are no MCP calls to track.
        inspection, calls, events = self._inspection, self._sessions.no_calls, None
        if inspection:
            if streams := self._sessions.streams:
                events = streams.get(session_key(self._caller, scope.get("query_string", b"")))
            calls = SessionCalls(self._app, {**scope}, self._sessions.ids, events)

        async def watched_receive() -> Message:
            if not inspection:
                return await body.receive()
            message = await self._receive(inspection, send, calls)
            refuse.has_handshake = True
            return message

        async def watched_send(message: Message) -> None:
            # A framework sends its 500 while it handles the exception, and then raises it again.
            if message.get("status") == 500 and not self._has_begun:
                error = sys.exc_info()[1] or self._caller._refusal
                self._is_replaced = await self._refuse_for(error, refuse)
            if not self._is_replaced:
                self._has_begun = True
                if calls.running:
                    calls.on_send(message)
                if part := message.get("body"):
                    self._on_body(part, send)
                self._status = message.get("status", self._status)
                await send(message)
                if message["type"] == "http.response.body" and not message.get("more_body"):
                    self._has_succeeded = self._status < 400

        # Set up polling now: if the app blocks at once, no other task gets to run.
        self._following.show(self._caller)
        token = current.set(self._caller)
        try:
            handling = self._handle(scope, watched_receive, watched_send, refuse, events)
            watch = partial(copy_context().run, self._start_watching, calls)
            if cancel := self._following.when_needed(watch):
                try:
                    failure = await handling
                finally:
                    cancel()
                    if self._watcher:
                        await self._stop_watching(self._watcher)
            else:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._watch, calls)
                    failure = await handling
                    tasks.cancel_scope.cancel()
            if failure is not None and not await self._refuse_for(failure, refuse):
                raise failure
        finally:
            current.reset(token)
            if calls.has_session or self._stream:
                await self._finish(calls)
            else:
                end_request(self._caller, self._following, has_succeeded=self._has_succeeded)
        if self._has_begun:
            return
        if isinstance(self._withheld, Deferred):
            wait = str(self._withheld.retry_after)
            kind = refusals.throttled if self._withheld.is_throttled else refusals.unknown
            await refuse(kind(wait))
        elif self._withheld:
            problem = {"code": INVALID_REQUEST, "message": str(self._withheld)}
            await refuse.answer(400, {"jsonrpc": "2.0", "id": None, "error": problem})
        elif self._work.cancelled_caught:
            await refuse(refusals.stopped())

    async def _handle(
        self,
        scope: Scope,
        receive: Receive,
        send: Send,
        refuse: Refusal,
        events: EventStream | None,
    ) -> Exception | None:
        """Returns what the app raised."""
        try:
            with self._work:
                if not self._inspection or await self._inspection.admit(refuse, events):
                    await self._app(scope, receive, send)
                else:
                    self._has_begun = True
        except Deferred as error:
            self._withheld = error
        except Exception as error:
            return error
        return None

    def _start_watching(self, calls: SessionCalls) -> None:
        """This runs in a callback of the event loop, where AnyIO cannot create a scope."""

        async def watch() -> None:
            if self._watcher:
                with anyio.CancelScope() as self._watching:
                    try:
                        await self._watch(calls)
                    except Exception:
                        self._work.cancel()
                        raise

        # Not `create_task`: an eager task factory would run `watch` before the assignment.
        self._watcher = asyncio.Task(watch())

    async def _stop_watching(self, watcher: asyncio.Task[None]) -> None:
        self._watcher = None
        if self._watching:
            self._watching.cancel()
        with anyio.CancelScope(shield=True):
            await watcher

    async def _receive(self, inspection: Inspection, send: Send, calls: SessionCalls) -> Message:
        message = await inspection.receive(send)
        try:
            await inspection.on_receive(message, calls)
        except (Ambiguous, Deferred) as error:
            self._withheld = error
            calls.release()
            self._work.cancel()
            await anyio.lowlevel.checkpoint()
            return {"type": "http.disconnect"}
        return message

    def _on_body(self, part: bytes, send: Send) -> None:
        if self._stream:
            self._stream.publish(bytes(part))
        elif self._may_open_stream:
            self._may_open_stream = False
            if key := announced_session(self._caller, part):
                self._stream = EventStream(key, send, self._work.cancel)
                self._sessions.streams[key] = self._stream

    async def _refuse_for(self, error: BaseException | None, refuse: Refusal) -> bool:
        """Answer for a handler that raised `NotAllowed`, or the `Stopped` of `check()`.

        Returns whether the error was handled. If the response has begun, it must be aborted.
        """
        refusal = find(NotAllowed, error)
        if refusal:
            self._caller._note_refusal(refusal)
        elif not (find(Stopped, error) and self._caller._must_stop()):
            return False
        if self._has_begun:
            return self._is_replaced
        self._has_begun = True
        # Shield the response from cancellation. The watcher task may notice the same revocation,
        # and cancel the work while the response is being sent.
        with anyio.CancelScope(shield=True):
            await refuse(refusals.not_allowed(str(refusal)) if refusal else refusals.stopped())
        return True

    async def _watch(self, calls: SessionCalls) -> None:
        why = self._stop(await self._following.until_stopped(self._caller))
        if await calls.cancel(why):
            await anyio.sleep(WIND_DOWN_SECONDS)
        self._work.cancel()

    def _stop(self, reason: str, why: str = "") -> str:
        caller = self._caller
        caller._note_stop(reason, why)
        caller._announce_stop()
        log.warning("work for %s was stopped: %s", caller.subject, caller._why)
        return caller._why

    async def _finish(self, calls: SessionCalls) -> None:
        """Clean up after the request. Its unanswered calls may still run in their MCP session."""
        if self._stream:
            self._sessions.streams.pop(self._stream.key, None)
            self._stream.publish(None)
        if calls.running and not self._caller.stopped.is_set():
            if self._detach(calls):
                return
            await self._cancel_unanswered(calls, self._stop("", "its request has ended"))
        else:
            await calls.terminate()
        calls.release()
        end_request(self._caller, self._following)

    async def _cancel_unanswered(self, calls: SessionCalls, why: str) -> None:
        # The cancellation is unconfirmed, and SDK 1 ignores one just before a call begins.
        with anyio.CancelScope(shield=True):
            if await calls.cancel(why):
                await anyio.sleep(0.1)
                await calls.cancel(why)

    def _detach(self, calls: SessionCalls) -> bool:
        """Keep monitoring the token in a background task. That is possible only under asyncio."""
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            return False
        following = self._following.hand_over()
        detached = self._sessions.detached
        if len(detached) >= MAX_DETACHED:
            detached.pop(next(iter(detached))).cancel()
        detached[self] = limit = anyio.move_on_after(DETACHED_SECONDS)
        calls.on_answered = limit.cancel

        async def watch() -> None:
            reason, why = "", "its request has ended, and its token is no longer monitored"
            try:
                with limit:
                    reason, why = await following.until_stopped(self._caller), ""
                if calls.running:
                    await self._cancel_unanswered(calls, self._stop(reason, why))
            finally:
                detached.pop(self, None)
                calls.release()
                end_request(self._caller, following)
                await following.aclose()

        task = loop.create_task(watch())
        _tasks.add(task)
        task.add_done_callback(_tasks.discard)
        return True
