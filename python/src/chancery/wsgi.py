"""WSGI middleware that requires a token, for Django, Flask and other synchronous frameworks."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterable, Iterator
from http import HTTPStatus
from io import BytesIO
from typing import Any
from urllib.parse import quote
from wsgiref.types import InputStream, StartResponse, WSGIApplication, WSGIEnvironment

from . import _refusals as refusals
from ._admission import Admission
from ._caller import KEY, Caller, current
from ._cluster import Cluster
from ._errors import NotAllowed, Stopped, find
from ._evidence import scope_of
from ._guard import METADATA_HEADERS, Guard, public_paths
from ._holds import end_request
from ._refusals import Refused
from ._request_binding import PerRequest

__all__ = ["protect"]

CHECK_SECONDS = 0.1
"""The least time between two checks of a streamed body. Each may ask a workload agent."""


def protect(
    app: WSGIApplication,
    url: str,
    scopes: str | Iterable[str] = (),
    *,
    require: PerRequest | None = None,
    check_tools: bool = True,
    max_body: int = 4 << 20,
    public: Iterable[str] = (),
    socket: str | os.PathLike[str] | None = None,
    cluster: Cluster | None = None,
) -> WSGIApplication:
    """Let only requests with a token for `url` and `scopes` reach a WSGI app.

    The arguments are those of `chancery.protect`. A thread cannot be cancelled, so a revocation
    ends a handler only when it calls `caller().check()`, reads its request's body, or yields a
    part of its response.

    Tokens with tool limits are refused. Pass `check_tools=False` to accept them, but only if every
    route calls `caller().check_tool()`.
    """
    guard = Guard(
        url, scopes, require=require, check_tools=check_tools, socket=socket, cluster=cluster
    )
    open_paths = public_paths(public)

    def protected(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        root = _decoded(environ.get("SCRIPT_NAME", "")).rstrip("/")
        relative = _decoded(environ.get("PATH_INFO", ""))
        is_metadata = guard._metadata_path in (root + relative, relative)
        # Only the path that the app routes by counts, because a client may choose the prefix.
        if not is_metadata and (relative or "/") in open_paths:
            return app(environ, start_response)
        credentials = environ.get("HTTP_AUTHORIZATION"), environ.get("HTTP_DPOP")
        scope = scope_of(environ["REQUEST_METHOD"], _target(environ), *credentials)

        def refuse(refusal: Refused) -> list[bytes]:
            refusal._complete_challenge(scope["headers"], guard._metadata_url(root))
            return _answer(start_response, refusal.status, refusal.headers, refusal.body)

        try:
            if is_metadata:
                document = json.dumps(guard._metadata()).encode()
                return _answer(start_response, 200, METADATA_HEADERS, document)
            question = guard._question(scope, root)
            if guard._needs_body(question):
                guard._bind(question, scope, root, _read_ahead(environ, max_body))
            admission = guard._admission(question)
            environ[KEY] = caller = admission.admit_blocking()
        except Refused as refusal:
            return refuse(refusal)
        response = _Response(admission, caller, start_response, refuse)
        environ["wsgi.input"] = _CheckedInput(environ["wsgi.input"], response.check)
        response.run(app, environ)
        return response

    return protected


def _decoded(text: str) -> str:
    """WSGI passes the bytes of a path as Latin-1 (PEP 3333)."""
    return text.encode("latin-1").decode(errors="replace")


def _target(environ: WSGIEnvironment) -> bytes:
    """The request target as the client sent it, which most servers add to the standard keys."""
    target: str | None = environ.get("RAW_URI") or environ.get("REQUEST_URI")
    if not target:
        path = environ.get("SCRIPT_NAME", "") + environ.get("PATH_INFO", "")
        target = f"{quote(path, encoding='latin-1')}?{environ.get('QUERY_STRING', '')}"
    return target.encode("latin-1")


def _read_ahead(environ: WSGIEnvironment, limit: int) -> bytes:
    """Read the request's body, and give the app exactly those bytes."""
    declared = environ.get("CONTENT_LENGTH", "")
    unknown = limit + 1 if environ.get("wsgi.input_terminated") else 0
    length = min(int(declared), limit + 1) if declared.isdecimal() else unknown
    body = BytesIO()
    while body.tell() < length and (part := environ["wsgi.input"].read(length - body.tell())):
        body.write(part)
    if body.tell() > limit:
        raise refusals.too_long(limit)
    environ["wsgi.input"], environ["CONTENT_LENGTH"] = body, str(body.tell())
    body.seek(0)
    return body.getvalue()


def _answer(start: StartResponse, status: int, headers: dict[str, str], body: bytes) -> list[bytes]:
    all_headers = [*headers.items(), ("content-length", str(len(body)))]
    start(f"{status} {HTTPStatus(status).phrase}", all_headers)
    return [body]


class _CheckedInput:
    """A request's body, which a client could otherwise hold back until after its stop."""

    def __init__(self, stream: InputStream, check: Callable[[], None]) -> None:
        self._stream, self._check = stream, check

    def read(self, *size: int) -> bytes:
        return self._checked(self._stream.read(*size))

    def readline(self, *size: int) -> bytes:
        return self._checked(self._stream.readline(*size))

    def readlines(self, *hint: int) -> list[bytes]:
        return self._checked(self._stream.readlines(*hint))

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.readline, b"")

    def _checked[DataT](self, data: DataT) -> DataT:
        self._check()
        return data


class _Response:
    """The app's response. Its start is held back, so that a refusal can still replace it."""

    def __init__(
        self,
        admission: Admission,
        caller: Caller,
        start_response: StartResponse,
        refuse: Callable[[Refused], list[bytes]],
    ) -> None:
        self._admission, self._caller = admission, caller
        self._start_response, self._refuse = start_response, refuse
        self._parts: Iterable[bytes] = ()
        self._status = ""
        self._headers: list[tuple[str, str]] = []
        self._server_write: Callable[[bytes], object] | None = None
        self._has_begun = self._has_succeeded = False
        self._refusal: Refused | None = None
        self._checked = time.monotonic()

    def run(self, app: WSGIApplication, environ: WSGIEnvironment) -> None:
        try:
            with current.set(self._caller):
                self._parts = app(environ, self._start)
        except BaseException as error:
            if not self._refuse_for(error):
                self.close()
                raise

    def __iter__(self) -> Iterator[bytes]:
        try:
            with current.set(self._caller):
                parts = iter(self._parts)
            while (part := self._next(parts)) is not None:
                if not self._may_send():
                    break
                yield part
        except Exception as error:
            if not self._refuse_for(error):
                raise
        if self._refusal:
            self._admission.send_report_blocking()
            yield from self._refuse(self._refusal)
        else:
            self._begin()
            self._has_succeeded = self._status < "400"

    def close(self) -> None:
        try:
            if close := getattr(self._parts, "close", None):
                with current.set(self._caller):
                    close()
        finally:
            end_request(self._caller, self._admission.following, has_succeeded=self._has_succeeded)

    def _next(self, parts: Iterator[bytes]) -> bytes | None:
        with current.set(self._caller):
            return next(parts, None)

    def _start(
        self, status: str, headers: list[tuple[str, str]], exc_info: Any = None, /
    ) -> Callable[[bytes], object]:
        if exc_info and self._has_begun:
            raise exc_info[1]
        self._status, self._headers = status, headers
        # Django and Flask turn a handler's exception into a 500.
        if status.startswith("500"):
            caller = self._caller
            self._refuse_for(caller._refusal or (caller._stopped_error() if caller._why else None))
        return self._write

    def _write(self, part: bytes) -> None:
        if self._may_send() and self._server_write:
            self._server_write(part)

    def _may_send(self) -> bool:
        """Whether a part may be sent, because no refusal replaces it. Raises `Stopped`."""
        if self._refusal:
            return False
        self.check()
        self._begin()
        return True

    def check(self) -> None:
        if (now := time.monotonic()) - self._checked >= CHECK_SECONDS:
            self._checked = now
            self._caller.check()

    def _begin(self) -> None:
        if not self._has_begun:
            self._has_begun = True
            self._admission.send_report_blocking()
            self._server_write = self._start_response(self._status, self._headers)

    def _refuse_for(self, error: BaseException | None) -> bool:
        """Answer `NotAllowed`, or the `Stopped` of `check()`, with a 403.

        Returns whether the error was handled. If the response has begun, it must be aborted.
        """
        if denied := find(NotAllowed, error):
            self._caller._note_refusal(denied)
        elif not (find(Stopped, error) and self._caller._must_stop()):
            return False
        if not self._has_begun:
            self._refusal = refusals.not_allowed(str(denied)) if denied else refusals.stopped()
        return not self._has_begun
