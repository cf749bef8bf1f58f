"""Adds tokens to the calls of an asyncio channel."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import suppress
from typing import Any

import anyio
import grpc

from .._errors import ChanceryError
from .._tokens import TokenSource
from ._client import (
    UNAUTHENTICATED,
    Options,
    authorized,
    code_of,
    local_options,
    reusable,
    time_left,
)
from ._tasks import spawn


def aio_channel(
    target: str,
    auth: TokenSource,
    credentials: grpc.ChannelCredentials | None = None,
    options: Options = (),
) -> grpc.aio.Channel:
    """Like `channel`, for asyncio."""
    interceptors = aio_client_interceptors(auth)
    if credentials is None:
        options = local_options(target, options)
        return grpc.aio.insecure_channel(target, options, interceptors=interceptors)
    return grpc.aio.secure_channel(target, credentials, options, interceptors=interceptors)


def aio_client_interceptors(auth: TokenSource) -> list[grpc.aio.ClientInterceptor]:
    """Return the interceptors that `aio_channel` uses, for a channel that you open yourself.

    They cannot check that the channel is encrypted, so make sure that it is.
    """
    # Create one interceptor for each kind of call, because an asyncio channel uses each interceptor
    # for only one kind.
    kinds = (_UnaryUnary, _UnaryStream, _StreamUnary, _StreamStream)
    return [kind(reusable(auth)) for kind in kinds]


def _failure(code: grpc.StatusCode, details: str) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details)


class _Requests:
    """Wraps a request stream so that its reading task is cancelled when the call ends.

    Otherwise, when the server ends an intercepted call, gRPC leaves that task waiting, and asyncio
    logs an error when the task is garbage-collected.
    """

    def __init__(self, source: AsyncIterable[Any]) -> None:
        self._source = aiter(source)
        self._reader: asyncio.Task[Any] | None = None
        self._is_stopped = False

    def stop(self, _call: object) -> None:
        self._is_stopped = True
        if self._reader:
            self._reader.cancel()

    def __aiter__(self) -> _Requests:
        return self

    async def __anext__(self) -> Any:
        self._reader = asyncio.current_task()
        try:
            if not self._is_stopped:
                return await anext(self._source)
        except asyncio.CancelledError:
            if not self._is_stopped:
                raise
        finally:
            self._reader = None
        raise StopAsyncIteration


class _Interceptor:
    def __init__(self, auth: TokenSource) -> None:
        self._auth = auth

    async def _send(
        self, proceed: Any, details: Any, request: Any, began: float
    ) -> tuple[Any, str]:
        try:
            with anyio.fail_after(time_left(details, began)):
                token = await self._auth.token_async()
        except TimeoutError:
            raise _failure(grpc.StatusCode.DEADLINE_EXCEEDED, "no token arrived in time") from None
        except ChanceryError as error:
            raise _failure(code_of(error, time_left(details, began)), str(error)) from error
        fields = authorized(details, token, began)
        fields["metadata"] = grpc.aio.Metadata(*fields["metadata"])
        requests = _Requests(request) if isinstance(request, AsyncIterable) else None
        call = await proceed(grpc.aio.ClientCallDetails(**fields), requests or request)
        if requests:
            call.add_done_callback(requests.stop)
        return call, token

    async def _is_refused(self, call: Any, token: str) -> bool:
        """Wait for a call to end, and return whether its token was refused.

        A refused token is replaced on the next call.
        """
        is_refused: bool = await call.code() == UNAUTHENTICATED
        if is_refused:
            self._auth._refused = token
        return is_refused

    async def _stream(self, proceed: Any, details: Any, request: Any) -> Any:
        call, token = await self._send(proceed, details, request, time.monotonic())

        async def responses() -> AsyncIterator[Any]:
            try:
                async for response in call:
                    yield response
            except grpc.aio.AioRpcError:
                await self._is_refused(call, token)
                raise

        return responses()


class _UnaryUnary(_Interceptor, grpc.aio.UnaryUnaryClientInterceptor):
    async def intercept_unary_unary(
        self, continuation: Any, client_call_details: Any, request: Any
    ) -> Any:
        began = time.monotonic()
        for _ in range(2):
            call, token = await self._send(continuation, client_call_details, request, began)
            with suppress(grpc.aio.AioRpcError):
                await call  # Unlike `code()`, this passes a cancellation on to the server.
            if not await self._is_refused(call, token):
                break
        return call


class _UnaryStream(_Interceptor, grpc.aio.UnaryStreamClientInterceptor):
    async def intercept_unary_stream(
        self, continuation: Any, client_call_details: Any, request: Any
    ) -> Any:
        return await self._stream(continuation, client_call_details, request)


class _StreamUnary(_Interceptor, grpc.aio.StreamUnaryClientInterceptor):
    async def intercept_stream_unary(
        self, continuation: Any, client_call_details: Any, request_iterator: Any
    ) -> Any:
        began = time.monotonic()
        call, token = await self._send(continuation, client_call_details, request_iterator, began)
        # Check for a refusal in the background. The client's `write()` waits until this method
        # returns, so waiting for the response here would deadlock.
        spawn(self._is_refused(call, token))
        return call


class _StreamStream(_Interceptor, grpc.aio.StreamStreamClientInterceptor):
    async def intercept_stream_stream(
        self, continuation: Any, client_call_details: Any, request_iterator: Any
    ) -> Any:
        return await self._stream(continuation, client_call_details, request_iterator)
