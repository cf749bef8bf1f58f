"""Verifies a gRPC server's calls, and notices when their tokens expire or are revoked."""

from __future__ import annotations

import logging
import math
import os
import ssl
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

import anyio
import grpc

from .. import _reasons as reasons
from .. import _refusals as refusals
from .._admission import Admission
from .._caller import Caller
from .._cluster import Cluster, checker
from .._direct import Direct
from .._errors import Stopped
from .._evidence import LONGEST_TOKEN
from .._following import Following
from .._holds import end_request
from .._reporter import reporter_for
from .._request_binding import sha256
from .._tokens import words
from ._tasks import background_loop, spawn

log = logging.getLogger("chancery")
Behavior = Callable[[Any, Any], Any]
UNKNOWN = "tokens cannot be checked at the moment: try again"
CODES = {
    400: grpc.StatusCode.UNAUTHENTICATED,
    401: grpc.StatusCode.UNAUTHENTICATED,
    403: grpc.StatusCode.PERMISSION_DENIED,
    429: grpc.StatusCode.RESOURCE_EXHAUSTED,
}


@dataclass(eq=False)
class Refused(Exception):
    """Ends a gRPC call with this status code and message."""

    code: grpc.StatusCode
    details: str
    retry_after: str = ""

    @property
    def trailers(self) -> tuple[tuple[str, str], ...]:
        return (("retry-after", self.retry_after),) if self.retry_after else ()

    @classmethod
    def ended(cls, reason: str) -> Refused:
        if reason == reasons.STALE:
            return cls(grpc.StatusCode.UNAVAILABLE, UNKNOWN, "1")
        why = "the token is no longer valid: get a new one, or ask an operator if that is refused"
        return cls(grpc.StatusCode.UNAUTHENTICATED, why)

    @classmethod
    def of(cls, refusal: refusals.Refused) -> Refused:
        if refusal.status not in CODES:
            return cls.ended(reasons.STALE)
        return cls(CODES[refusal.status], str(refusal), refusal.headers.get("retry-after", ""))


@dataclass(frozen=True)
class Method:
    """A gRPC method whose calls need a token."""

    guard: Guard
    name: str
    streams_requests: bool
    streams_responses: bool

    @property
    def is_stream(self) -> bool:
        return self.streams_requests or self.streams_responses


class Guard:
    """The audience, scopes and verifier with which the calls to one service are checked."""

    def __init__(
        self,
        url: str,
        scopes: str | Iterable[str],
        public: Iterable[str],
        socket: str | os.PathLike[str] | None,
        cluster: Cluster | None,
    ) -> None:
        self._url = url
        self._scopes = words(scopes)
        self._public = {it.strip("/") for it in ([public] if isinstance(public, str) else public)}
        self._endpoint = checker(socket, cluster)
        self._reporter = reporter_for(self._endpoint)
        self.reuses = isinstance(self._endpoint, Direct) and self._endpoint.reuse is not None

    def wrap(self, handler: Any, path: str, protect: Callable[[Method, Behavior], Behavior]) -> Any:
        """Wrap the handler's function with `protect`, unless the method is unknown or public."""
        name = path.strip("/")
        if handler is None or name in self._public or name.partition("/")[0] in self._public:
            return handler
        method = Method(self, name, handler.request_streaming, handler.response_streaming)
        streams = (method.streams_requests, method.streams_responses)
        kind = "_".join("stream" if it else "unary" for it in streams)
        return getattr(grpc, f"{kind}_rpc_method_handler")(
            protect(method, getattr(handler, kind)),
            request_deserializer=handler.request_deserializer,
            response_serializer=handler.response_serializer,
        )

    def question(self, context: Any) -> dict[str, Any]:
        """Build the body of the `/verify` request from a call's metadata and client certificate."""
        question = {"method": "POST", "resource": self._url, "scope": self._scopes}
        metadata = context.invocation_metadata() or ()
        values = [value for key, value in metadata if key == "authorization"]
        scheme, _, token = (values[0] if values else "").partition(" ")
        if len(values) > 1 or len(token) > LONGEST_TOKEN:
            question["token"] = "?"  # The workload agent refuses it as malformed, and records that.
        elif scheme.lower() == "bearer":
            question["token"] = token.lstrip(" ")
        if chain := context.auth_context().get("x509_pem_cert"):
            certificate = ssl.PEM_cert_to_DER_cert(next(iter(chain)).decode())
            question["certificate_sha256"] = sha256(certificate)
        return question

    async def admit(
        self, method: Method, question: dict[str, Any], on_end: Callable[[Refused], object]
    ) -> AdmittedCall:
        """Verify, throttle and report a call, or raise `Refused`.

        Call `close()` on the returned object when the gRPC call ends.
        """
        admission = self._admission(method, question)
        try:
            caller = await admission.admit()
        except BaseException as error:
            _release(admission.following)
            if isinstance(error, refusals.Refused):
                raise Refused.of(error) from None
            raise
        return AdmittedCall(method, admission.following, caller, on_end)

    def admit_blocking(self, method: Method, question: dict[str, Any]) -> AdmittedCall:
        """Like `admit`, in the thread of a unary call. No task watches its token."""
        admission = self._admission(method, question)
        try:
            return AdmittedCall(method, admission.following, admission.admit_blocking(), None)
        except refusals.Refused as refusal:
            raise Refused.of(refusal) from None

    def _admission(self, method: Method, question: dict[str, Any]) -> Admission:
        endpoint, reporter = self._endpoint, self._reporter
        return Admission(
            endpoint, reporter, question, method.name, checks_tools=False, refuses_limits=True
        )


class AdmittedCall:
    """A call in progress.

    `on_end` is called in the event loop when the call's token expires or is revoked. Without it,
    only `check` notices that.
    """

    def __init__(
        self,
        method: Method,
        following: Following,
        caller: Caller,
        on_end: Callable[[Refused], object] | None,
    ) -> None:
        self.caller = caller
        self._following = following
        self._is_stream = method.is_stream
        self._is_closed = False
        self._expires = caller.claims["exp"] if method.is_stream else math.inf
        following.show(caller)
        self._watcher = spawn(self._watch(on_end)) if on_end else None

    def check(self) -> None:
        """Raise `Stopped` if the call has ended, or its token is no longer valid.

        It may be called in any thread.
        """
        if time.time() >= self._expires:
            self._note_expiry()
        self.caller.check()
        if self._is_closed:  # A hold keeps the caller valid, but not the stream.
            raise Stopped(f"{self.caller.subject} may not continue: its request has ended")

    def refusal(self) -> Refused | None:
        """The status with which to end the call, or None while its token is valid.

        It may be called in any thread.
        """
        return self._status() if self.caller._must_stop() else None

    def close(self) -> None:
        if self._watcher:
            self._watcher.cancel()
        if self.caller._must_stop():
            self.caller._announce_stop()
        self._is_closed = True
        end_request(self.caller, self._following, loop=None if self._watcher else background_loop())
        _release(self._following)

    def _status(self) -> Refused:
        ended = Refused.ended(self.caller._reason)
        if self._is_stream:
            return ended
        # Use ABORTED, because clients repeat a unary call after UNAUTHENTICATED, and this call may
        # have had an effect.
        return Refused(grpc.StatusCode.ABORTED, f"the call was stopped, because {ended.details}")

    def _note_expiry(self) -> None:
        self.caller._note_stop(reasons.EXPIRED, "its token has expired")

    async def _watch(self, on_end: Callable[[Refused], object]) -> None:
        with anyio.move_on_after(self._expires - time.time()):
            self.caller._note_stop(await self._following.until_stopped(self.caller))
            log.warning("work for %s was stopped: %s", self.caller.subject, self.caller._why)
        self._note_expiry()  # This changes nothing after a revocation.
        self.caller._announce_stop()
        on_end(self._status())


def _release(following: Following) -> None:
    if not following.leave():
        spawn(following.aclose())
