"""The caller of a request, and whether the caller's token is still valid."""

from __future__ import annotations

import asyncio
import socket
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import cached_property, lru_cache
from typing import Any, Self

import anyio

from . import _reasons as reasons
from ._errors import NotAllowed, Stopped, not_allowed
from ._reporter import Report
from ._request_binding import claims_of
from ._tool_limits import refusal

KEY = "chancery.caller"
"""The key of the `Caller` in an ASGI scope or a WSGI environment."""
current: ContextVar[Caller] = ContextVar(KEY)
UNKNOWN_SECONDS = 5.0
"""How long work may continue while the status of the caller's token is unknown."""
Poll = Callable[[], str | None]
"""Checks for a revocation without the event loop, and returns its reason. Raises `OSError`."""


class Caller:
    """The agent or person whose token came with a request."""

    def __init__(
        self, claims: Mapping[str, Any], token: str = "", report: Report | None = None
    ) -> None:
        self.token = token
        """The token itself, to exchange it: `Auth(url, subject_token=caller().token)`."""
        self.claims = claims
        """The claims that the verifier returned. `claim` also has those that it omits."""
        self.subject = str(claims.get("sub", ""))
        """The token's subject: an agent, or the person on whose behalf an agent acts."""
        self.actors = tuple(map(str, claims["act"])) if "act" in claims else ()
        """The agents that act for the subject, starting with the direct caller."""
        self.owners = tuple(claims.get("own", ()))
        """The owners of the agents in the token."""
        self.scopes = _scopes(str(claims.get("scope", "")))
        self._why = ""
        self._reason = ""
        self._report = report
        self._refusal: NotAllowed | None = None
        self._poll: Poll | None = None
        self._line: socket.socket | None = None
        self._silent_since: float | None = None
        self._holds: set[Hold] = set()
        self._on_hold: Callable[[Caller], None] | None = None
        """Set once the request has ended. It is called when a hold is taken or released."""
        self._has_mcp_session = False
        self._has_watcher = True
        """Whether an event loop watches the token, and sets `stopped`."""

    @cached_property
    def stopped(self) -> anyio.Event:
        """An event that is set when the token is revoked. Use `is_set()` or `await wait()`."""
        if not self._has_watcher:
            return _PolledEvent(self._must_stop)
        # Two threads may get here at once.
        event: anyio.Event = vars(self).setdefault("stopped", anyio.Event())
        return event

    @property
    def tenant(self) -> str | None:
        """The tenant that the token is for, if it has one."""
        tenant: str | None = self.claim("tenant")
        return tenant

    @property
    def identity(self) -> str:
        """A name for the owner of stored data: `SUBJECT via ACTOR in TENANT`.

        It has one `via` for each actor, and `in` only if the token has a tenant.
        """
        chain = " via ".join((self.subject, *self.actors))
        return f"{chain} in {self.tenant}" if self.tenant else chain

    def claim(self, name: str) -> Any:
        """Return a claim from the verified token, or None if it is absent.

        A custom claim is a string or a list.
        """
        return self._payload.get(name)

    @cached_property
    def _payload(self) -> Mapping[str, Any]:
        return claims_of(self.token) if self.token else self.claims

    def __repr__(self) -> str:
        return f"Caller({self.subject!r}, scopes={sorted(self.scopes)})"

    def check(self) -> None:
        """Raise `Stopped` if the caller's token is no longer valid.

        Call this before each step that cannot be undone. It also works in threads, and in code that
        blocks the event loop. Background work can keep calling it after a successful response,
        until the token expires. To continue beyond that, call `hold()`.
        """
        if self._must_stop():
            raise self._stopped_error()

    def hold(self) -> Hold:
        """Keep `check()` and `stopped` working after the response is sent, for background work.

        They work until the returned `Hold` is released. In an asyncio task, a stop cancels the
        hold's `with` block, which then raises `Stopped`.
        """
        return Hold(self)

    def check_tool(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        *,
        action: str | None = None,
        location: str | None = None,
    ) -> None:
        """Raise `NotAllowed` if the token's tool limits forbid this call.

        `protect` turns this error into a 403. Pass it `check_tools=False`, or it refuses tokens
        with tool limits outside MCP.
        """
        why = refusal(self.claims.get("tool_calls", ()), tool, arguments, action, location)
        if self._report is not None:
            self._report.checked(tool, is_allowed=not why)
        if why:
            self._refusal = not_allowed(
                f"{self.subject} may not do this: {why}", reasons.TOOL_CALL_NOT_ALLOWED
            )
            raise self._refusal

    def _stopped_error(self) -> Stopped:
        return Stopped(f"{self.subject} may not continue: {self._why}", reason=self._reason)

    def _announce_stop(self) -> None:
        """Set `stopped`, and then cancel held work. A task that awaits the event runs first."""
        self.stopped.set()
        for hold in list(self._holds):
            hold._cancel_soon()

    def _note_refusal(self, error: NotAllowed) -> None:
        """Report a refusal that a handler raised by itself."""
        if self._report is not None and self._refusal is None:
            self._report.checked("", is_allowed=False)
        self._refusal = error

    def _must_stop(self) -> bool:
        if self._on_hold and not self._holds and time.time() >= self.claims.get("exp", 0):
            self._note_stop("", "its request has ended and its token has expired: use hold()")
        if not self._why and (poll := self._poll):
            try:
                reason, self._silent_since = poll(), None
            except OSError:
                # The workload agent is unreachable. The event loop, if it runs, asks again.
                now = time.monotonic()
                self._silent_since = self._silent_since or now
                reason = None if now - self._silent_since < UNKNOWN_SECONDS else reasons.STALE
            if reason is not None:
                self._note_stop(reason)
        return bool(self._why)

    def _follow(self, poll: Poll | None, line: socket.socket | None = None) -> None:
        """Set how `check` polls for a revocation. This object closes `line`, the polled socket."""
        if self._line is not None:
            self._line.close()
        self._poll, self._line = poll, line

    def _note_stop(self, reason: str, why: str = "") -> None:
        if self._why:
            return
        self._reason = reason
        if reason == reasons.STALE:
            self._why = "its token can no longer be verified"
        else:
            self._why = why or "its token was revoked" + (f" ({reason})" if reason else "")


class _PolledEvent(anyio.Event):
    """The `stopped` of a caller that no event loop watches. It checks whenever it is read."""

    def __new__(cls, is_set: Callable[[], bool]) -> Self:
        return object.__new__(cls)

    def __init__(self, is_set: Callable[[], bool]) -> None:
        self._is_set = is_set

    def set(self) -> None:
        pass

    def is_set(self) -> bool:
        return self._is_set()

    async def wait(self) -> None:
        while not await anyio.to_thread.run_sync(self._is_set):  # noqa: ASYNC110
            await anyio.sleep(0.25)


class Hold:
    """Lets work outlive its request. Use it in a `with` statement, or call `release()`."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._task: asyncio.Task[Any] | None = None
        """The task that is in the `with` block."""
        self._is_cancelled = False
        caller._holds.add(self)
        if caller._on_hold:
            caller._on_hold(caller)

    def release(self) -> None:
        """End the hold. It may be called in any thread, and more than once."""
        self._caller._holds.discard(self)
        if self._caller._on_hold:
            self._caller._on_hold(self._caller)

    def __enter__(self) -> Caller:
        with suppress(RuntimeError):  # No asyncio loop runs in this thread.
            self._task = asyncio.current_task()
        if self._task and self._caller.stopped.is_set():
            self._cancel_soon()
        return self._caller

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.release()
        if self._task and self._is_cancelled:
            self._task.uncancel()
            if isinstance(error, asyncio.CancelledError):
                raise self._caller._stopped_error() from None

    def _cancel_soon(self) -> None:
        def cancel(task: asyncio.Task[Any]) -> None:
            if self in self._caller._holds and not self._is_cancelled:
                self._is_cancelled = task.cancel()

        if task := self._task:
            with suppress(RuntimeError):  # The loop is closed.
                task.get_loop().call_soon_threadsafe(cancel, task)


@lru_cache(maxsize=256)
def _scopes(text: str) -> frozenset[str]:
    return frozenset(text.split())


def caller() -> Caller:
    """Return the current request's caller. Use it in a route, a dependency or an MCP tool."""
    if found := find_caller():
        return found
    raise LookupError("no caller: this request did not go through chancery.protect")


def find_caller() -> Caller | None:
    # Version 1 of the MCP SDK runs tools in the context of the request that opened the session.
    server = sys.modules.get("mcp.server.lowlevel.server")
    context = getattr(server, "request_ctx", None)
    request = getattr(context.get(None), "request", None) if context else None
    found = getattr(request, "scope", {}).get(KEY) or current.get(None)
    return found if isinstance(found, Caller) else None
