"""Background tasks, and an event loop for code that runs in threads."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Coroutine
from typing import Any

_tasks: set[asyncio.Task[Any]] = set()
_loops: dict[int, asyncio.AbstractEventLoop] = {}


def spawn(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Start a task, and keep it from being collected."""
    task = asyncio.Task(work)  # Not `create_task`, which may start it eagerly.
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


def background_loop() -> asyncio.AbstractEventLoop:
    """Return this process's background event loop, which runs in a daemon thread.

    A forked process starts its own loop.
    """
    pid = os.getpid()
    if pid not in _loops:
        loop = asyncio.new_event_loop()
        if _loops.setdefault(pid, loop) is loop:
            threading.Thread(target=loop.run_forever, name="chancery-grpc", daemon=True).start()
        else:
            loop.close()
    return _loops[pid]
