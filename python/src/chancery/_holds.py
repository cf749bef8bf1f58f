"""Monitors a caller's token after the response, for work that outlives its request."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from ._caller import Caller
from ._following import Following

log = logging.getLogger("chancery")
_tasks: set[asyncio.Task[None]] = set()


def end_request(
    caller: Caller,
    following: Following,
    *,
    has_succeeded: bool = False,
    loop: asyncio.AbstractEventLoop | None = None,
) -> None:
    """Decide whether background work may continue for `caller` after its request ends.

    It may continue only if the request succeeded, or if an unreleased `Caller.hold()` exists.
    Held work is watched in the running event loop, or else in `loop`.
    """
    if caller._report is not None:
        caller._report.end()
    if caller._why or not (has_succeeded or caller._holds):
        caller._why = caller._why or "its request has ended"
        caller._follow(None)
        if caller._holds:
            caller._announce_stop()
        return
    caller._follow(following.ask_ended)
    running = asyncio._get_running_loop()
    watch = _Watch(following, running or loop)
    caller._on_hold = watch.schedule
    if caller._holds:
        (watch.update if running else watch.schedule)(caller)


class _Watch:
    """Watches a caller's token in an asyncio task until every `Caller.hold()` is released.

    Under Trio and WSGI there is no such task, so only `check()` notices a revocation.
    """

    def __init__(self, following: Following, loop: asyncio.AbstractEventLoop | None) -> None:
        self.loop = loop
        self._following = following
        self._task: asyncio.Task[None] | None = None

    def schedule(self, caller: Caller) -> None:
        if self.loop:
            with suppress(RuntimeError):  # The loop is closed.
                self.loop.call_soon_threadsafe(self.update, caller)

    def update(self, caller: Caller) -> None:
        if caller._holds and not self._task and not caller.stopped.is_set():
            following = self._following.hand_over()
            following.show(caller)
            self._task = asyncio.Task(self._watch(following, caller))
            _tasks.add(self._task)
            self._task.add_done_callback(_tasks.discard)
        elif self._task and not caller._holds:
            # Defer the cancellation, because a task that is cancelled before its first step would
            # skip its cleanup.
            self._task.get_loop().call_soon(self._task.cancel)
            self._task = None

    async def _watch(self, following: Following, caller: Caller) -> None:
        try:
            caller._note_stop(await following.until_stopped(caller))
            caller._announce_stop()
            log.warning("work for %s was stopped: %s", caller.subject, caller._why)
        finally:
            caller._follow(following.ask_ended)
            await following.aclose()
