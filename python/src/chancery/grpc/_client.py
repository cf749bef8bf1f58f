"""Adds tokens to the calls of a synchronous channel."""

from __future__ import annotations

import ipaddress
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import grpc

from .._errors import ChanceryError, Throttled, Unavailable
from .._tokens import TokenSource

Options = Sequence[tuple[str, Any]]
UNAUTHENTICATED = grpc.StatusCode.UNAUTHENTICATED


def channel(
    target: str,
    auth: TokenSource,
    credentials: grpc.ChannelCredentials | None = None,
    options: Options = (),
) -> grpc.Channel:
    """Open a channel whose calls carry the tokens of `auth`, a `chancery.Auth`.

    Without `credentials` the channel is not encrypted, so `target` must be on this machine.
    """
    interceptor = client_interceptor(auth)
    if credentials is None:
        opened = grpc.insecure_channel(target, local_options(target, options))
    else:
        opened = grpc.secure_channel(target, credentials, options)
    return grpc.intercept_channel(opened, interceptor)


def client_interceptor(auth: TokenSource) -> _Interceptor:
    """Return the interceptor that `channel` uses, for a channel that you open yourself.

    It cannot check that the channel is encrypted, so make sure that it is.
    """
    return _Interceptor(reusable(auth))


def reusable(auth: TokenSource) -> TokenSource:
    if auth._per_request:
        raise ValueError("a gRPC call cannot use a per-request token: omit per_request")
    return auth


def local_options(target: str, options: Options) -> Options:
    """The options of a channel without TLS. Raises `ValueError` unless `target` is local."""
    is_local = target.startswith(("unix:", "unix-abstract:"))
    with suppress(ValueError):
        parts = urlsplit("//" + target.removeprefix("dns:///"))
        host, _ = parts.hostname or "", parts.port  # A scheme is not a valid port.
        is_loopback = host == "localhost" or ipaddress.ip_address(host).is_loopback
        is_local = is_local or (is_loopback and parts.username is None)
    if not is_local:
        raise ValueError(
            f"refusing to send tokens to {target} without TLS: "
            "pass credentials=grpc.ssl_channel_credentials()"
        )
    # Disable the proxy, because gRPC would use `http_proxy` even for loopback addresses.
    return [("grpc.enable_http_proxy", 0), *options]


def time_left(details: Any, began: float) -> float:
    """What is left of a call's timeout, which includes the time to get its token."""
    timeout: float = math.inf if details.timeout is None else details.timeout
    return max(timeout - (time.monotonic() - began), 0)


def authorized(details: Any, token: str, began: float) -> dict[str, Any]:
    """Copy a call's details, adding the token and reducing the timeout by the time spent."""
    metadata = [(key, value) for key, value in details.metadata or () if key != "authorization"]
    return {
        "method": details.method,
        "timeout": None if details.timeout is None else time_left(details, began),
        "metadata": [*metadata, ("authorization", f"Bearer {token}")],
        "credentials": details.credentials,
        "wait_for_ready": details.wait_for_ready,
    }


def code_of(error: ChanceryError, left: float) -> grpc.StatusCode:
    """The status code of a call that got no token."""
    if isinstance(error, Throttled):
        return grpc.StatusCode.RESOURCE_EXHAUSTED
    if isinstance(error, Unavailable):
        return grpc.StatusCode.UNAVAILABLE if left else grpc.StatusCode.DEADLINE_EXCEEDED
    return grpc.StatusCode.PERMISSION_DENIED


class _NoToken(grpc.RpcError):
    def __init__(self, code: grpc.StatusCode, details: str) -> None:
        super().__init__(details)
        self._code = code

    def code(self) -> grpc.StatusCode:
        return self._code

    def details(self) -> str:
        return str(self)

    def initial_metadata(self) -> tuple[()]:
        return ()

    def trailing_metadata(self) -> tuple[()]:
        return ()


class _Details(NamedTuple):
    method: str
    timeout: float | None
    metadata: list[tuple[str, Any]]
    credentials: grpc.CallCredentials | None
    wait_for_ready: bool | None
    compression: grpc.Compression | None


class _Interceptor(
    grpc.UnaryUnaryClientInterceptor,
    grpc.UnaryStreamClientInterceptor,
    grpc.StreamUnaryClientInterceptor,
    grpc.StreamStreamClientInterceptor,
):
    def __init__(self, auth: TokenSource) -> None:
        self._auth = auth

    def _send(
        self, proceed: Any, details: Any, request: Any, began: float
    ) -> tuple[Any, Callable[[Any], None]]:
        """Start a call with a token, and return the call and a callback.

        Run the callback when the call ends. If the server refused the token, the callback makes the
        next call get a new one.
        """
        auth, left = self._auth, time_left(details, began)
        try:
            token = auth._mint(auth._retries(left), None, deadline=time.monotonic() + left)
        except ChanceryError as error:
            raise _NoToken(code_of(error, time_left(details, began)), str(error)) from error

        def on_end(call: Any) -> None:
            if call.code() == UNAUTHENTICATED:
                self._auth._refused = token  # The next call replaces it.

        compression = getattr(details, "compression", None)
        details = _Details(**authorized(details, token, began), compression=compression)
        return proceed(details, request), on_end

    def _send_for_one(self, proceed: Any, details: Any, request: Any, began: float) -> Any:
        call, on_end = self._send(proceed, details, request, began)
        call.add_done_callback(on_end)
        return call

    def intercept_unary_unary(
        self, continuation: Any, client_call_details: Any, request: Any
    ) -> Any:
        began = time.monotonic()
        call = self._send_for_one(continuation, client_call_details, request, began)
        # Retry only a call that has already finished. A call made with `future()` is not retried,
        # because waiting for its result here would block the caller.
        if call.done() and call.code() == UNAUTHENTICATED:
            return self._send_for_one(continuation, client_call_details, request, began)
        return call

    def intercept_stream_unary(
        self, continuation: Any, client_call_details: Any, request_iterator: Any
    ) -> Any:
        began = time.monotonic()
        return self._send_for_one(continuation, client_call_details, request_iterator, began)

    def intercept_unary_stream(
        self, continuation: Any, client_call_details: Any, request: Any
    ) -> Any:
        return _Responses(*self._send(continuation, client_call_details, request, time.monotonic()))

    def intercept_stream_stream(
        self, continuation: Any, client_call_details: Any, request_iterator: Any
    ) -> Any:
        return self.intercept_unary_stream(continuation, client_call_details, request_iterator)


@grpc.Call.register
class _Responses:
    """Wraps a call with a stream of responses, and calls `on_end` if reading from it fails.

    It does not use a done callback. That would keep the call alive, and so keep gRPC from
    cancelling a stream that the program has dropped.
    """

    def __init__(self, call: Any, on_end: Callable[[Any], None]) -> None:
        self._call = call
        self._on_end = on_end

    def __iter__(self) -> _Responses:
        return self

    def __next__(self) -> Any:
        try:
            return next(self._call)
        except grpc.RpcError as error:
            # Read the status from the error, which is also the call object. `_call` may have no
            # status, because a tracing interceptor may have wrapped it in a generator.
            if hasattr(error, "code"):
                self._on_end(error)
            raise

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)
