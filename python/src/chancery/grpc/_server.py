"""Checks tokens for synchronous gRPC handlers, which run in threads."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue
from typing import Any

import grpc

from .._caller import current
from .._cluster import Cluster
from .._errors import Stopped, find
from ._admission import AdmittedCall, Behavior, Guard, Method, Refused
from ._tasks import background_loop


def server_interceptor(
    url: str,
    scopes: str | Iterable[str] = (),
    *,
    public: Iterable[str] = (),
    socket: str | os.PathLike[str] | None = None,
    cluster: Cluster | None = None,
) -> grpc.ServerInterceptor:
    """Let only calls with a token for `url` and `scopes` reach the handlers of a `grpc.server`.

    In a handler, `chancery.caller()` returns the caller. A stream ends when its token is revoked
    or expires. Every call is reported to the call log.

    Args:
        url: The URL by which clients know the service: the audience of its tokens.
        scopes: The scopes that every token must have.
        public: Services (`package.Service`) and methods (`package.Service/Method`) that need no
            token.
        socket: The workload agent's socket. The default is `CHANCERY_SOCKET`.
        cluster: Check tokens with this cluster's nodes, instead of a workload agent.
    """
    return _Interceptor(Guard(url, scopes, public, socket, cluster))


@dataclass(eq=False)
class _Interceptor(grpc.ServerInterceptor):
    guard: Guard

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler = continuation(handler_call_details)
        return self.guard.wrap(handler, handler_call_details.method, protect_in_thread)


def protect_in_thread(method: Method, behavior: Behavior) -> Behavior:
    def one(request: Any, context: Any) -> Any:
        try:
            if not method.is_stream:
                with _admitted(method, context, lambda _: None):
                    return behavior(request, context)
            with closing(
                _relay(method, lambda *it: [behavior(*it)], request, context)
            ) as responses:
                return next(responses)
        except Refused as refusal:
            _abort(context, refusal)

    def many(request: Any, context: Any) -> Iterator[Any]:
        try:
            yield from _relay(method, behavior, request, context)
        except Refused as refusal:
            _abort(context, refusal)

    return many if method.streams_responses else one


def _abort(context: Any, refusal: Refused) -> None:
    """End the call with the refusal's status.

    In a synchronous server this raises an exception. In an asyncio server it returns.
    """
    if refusal.trailers:
        context.set_trailing_metadata(refusal.trailers)
    context.abort(refusal.code, refusal.details)


@contextmanager
def _admitted(
    method: Method, context: Any, on_end: Callable[[Refused], object]
) -> Iterator[AdmittedCall]:
    guard, question = method.guard, method.guard.question(context)
    close: Callable[[], object]
    if guard.reuses and not method.is_stream:
        # A reused verdict costs less than a hop to the event loop would.
        call = guard.admit_blocking(method, question)
        close = call.close
    else:
        loop, admitting = background_loop(), guard.admit(method, question, on_end)
        call = asyncio.run_coroutine_threadsafe(admitting, loop).result()
        close = partial(loop.call_soon_threadsafe, call.close)
    # Set the `current` context variable here only for unary calls. For a stream, gRPC may close
    # this generator in another context, where `current.reset()` would fail. Streams therefore set
    # the variable in their handler's thread.
    previous = None if method.is_stream else current.set(call.caller)
    try:
        yield call
    except Exception as error:
        if find(Stopped, error) and (refusal := call.refusal()):
            raise refusal from None
        raise
    finally:
        if previous:
            current.reset(previous)
        close()


def _relay(method: Method, behavior: Behavior, request: Any, context: Any) -> Generator[Any]:
    """Run a stream's handler in a thread of its own, and yield its responses.

    Only gRPC's thread can end the call with a status, for example when the token is revoked. The
    handler must not run on that thread, because it may block and cannot be interrupted.
    """
    events: SimpleQueue[tuple[Any] | BaseException | None] = SimpleQueue()
    wants_more: SimpleQueue[bool] = SimpleQueue()

    def handle(call: AdmittedCall) -> None:
        current.set(call.caller)
        try:
            requests = _checked(request, call) if method.streams_requests else request
            for response in behavior(requests, context):
                events.put((response,))
                if not wants_more.get():
                    return
            events.put(None)
        except BaseException as error:
            events.put(error)

    with _admitted(method, context, events.put) as call:
        threading.Thread(target=copy_context().run, args=(handle, call), daemon=True).start()
        try:
            while (event := events.get()) is not None:
                if isinstance(event, BaseException):
                    raise event
                call.check()
                yield event[0]
                wants_more.put(True)
        finally:
            wants_more.put(False)


def _checked(requests: Iterator[Any], call: AdmittedCall) -> Iterator[Any]:
    for request in requests:
        call.check()
        yield request
    # Check again, because gRPC also ends the request stream when the call is aborted. The handler
    # must not mistake that for a complete upload.
    call.check()
