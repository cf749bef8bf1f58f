"""Protects the handlers of an asyncio server."""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import grpc

from .._caller import current
from .._cluster import Cluster
from .._errors import Stopped, find
from ._admission import AdmittedCall, Behavior, Guard, Method, Refused
from ._server import protect_in_thread
from ._tasks import spawn


def aio_server_interceptor(
    url: str,
    scopes: str | Iterable[str] = (),
    *,
    public: Iterable[str] = (),
    socket: str | os.PathLike[str] | None = None,
    cluster: Cluster | None = None,
) -> grpc.aio.ServerInterceptor:
    """Like `server_interceptor`, for a `grpc.aio.server`. It cancels a revoked caller's handler."""
    return _Interceptor(Guard(url, scopes, public, socket, cluster))


@dataclass(eq=False)
class _Interceptor(grpc.aio.ServerInterceptor):
    guard: Guard

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler = await continuation(handler_call_details)
        return self.guard.wrap(handler, handler_call_details.method, _protect)


def _protect(method: Method, behavior: Behavior) -> Behavior:
    """Wrap a handler with token checks.

    The wrapper is the same kind of function (plain, coroutine or async generator), because gRPC and
    other interceptors use the kind to decide how to call it.
    """

    async def coroutine(request: Any, context: Any) -> Any:
        async with _admitted(method, request, context) as (call, arguments):
            response = await behavior(*arguments)
            if method.is_stream and not method.streams_responses:
                call.check()
            return response

    async def generator(request: Any, context: Any) -> AsyncIterator[Any]:
        async with _admitted(method, request, context) as (call, arguments):
            async for response in behavior(*arguments):
                call.check()
                yield response

    if inspect.isasyncgenfunction(behavior):
        return generator
    if inspect.iscoroutinefunction(behavior):
        return coroutine
    return protect_in_thread(method, behavior)


@asynccontextmanager
async def _admitted(
    method: Method, request: Any, context: Any
) -> AsyncIterator[tuple[AdmittedCall, tuple[Any, Any]]]:
    """Verify a call's token, and yield the `AdmittedCall` and the arguments for its handler."""
    task = asyncio.current_task()
    assert task is not None
    has_ended = False

    async def abort(refusal: Refused) -> None:
        with suppress(grpc.aio.BaseError):
            await context.abort(refusal.code, refusal.details, refusal.trailers)

    def end(refusal: Refused) -> None:
        # Send the status from a separate task, because sending it blocks until the client reads.
        nonlocal has_ended
        if not has_ended:
            has_ended = True
            spawn(abort(refusal))
            task.cancel()

    try:
        call = await method.guard.admit(method, method.guard.question(context), end)
    except Refused as refusal:
        await context.abort(refusal.code, refusal.details, refusal.trailers)
        raise
    # Close the call when its task ends, because gRPC may abandon a generator without closing it.
    task.add_done_callback(lambda _: call.close())
    current.set(call.caller)
    if method.streams_requests:
        request = _checked(request, call)
    try:
        yield call, (request, _CheckedContext(context, call) if method.is_stream else context)
    except Exception as error:
        if find(Stopped, error) and (ended := call.refusal()):
            end(ended)
            await asyncio.sleep(0)  # Receives the cancellation.
        raise


async def _checked(requests: AsyncIterator[Any], call: AdmittedCall) -> AsyncIterator[Any]:
    async for request in requests:
        call.check()
        yield request
    call.check()


class _CheckedContext:
    """Wraps a gRPC context so that no message passes once the token is expired or revoked."""

    def __init__(self, context: Any, call: AdmittedCall) -> None:
        self._context = context
        self._call = call

    async def read(self) -> Any:
        request = await self._context.read()
        self._call.check()
        return request

    async def write(self, message: Any) -> None:
        self._call.check()
        await self._context.write(message)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)
