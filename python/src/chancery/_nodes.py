"""Sends HTTPS requests to a cluster's nodes, and fails over between them.

The I/O is blocking, and async callers run it in worker threads. This lets all threads and event
loops share one connection pool. It also keeps a blocked event loop from causing a false timeout,
after which the request would be sent twice.
"""

from __future__ import annotations

import os
import random
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from http.client import HTTPException, HTTPSConnection
from typing import Any, cast
from urllib.parse import urlsplit

import anyio
from anyio.lowlevel import RunVar

from ._errors import Unavailable
from ._http import MAX_ANSWER, Answer, Request, time_left
from ._lease import now

ATTEMPT_SECONDS = 2.0
FAILOVER_SECONDS = 10.0
MAX_THREADS = 64
_limiters: RunVar[dict[str, anyio.CapacityLimiter]] = RunVar("chancery.limiters")


async def in_thread[ResultT](kind: str, call: Callable[..., ResultT], *arguments: Any) -> ResultT:
    """Run `call` in a worker thread.

    Each `kind` has its own thread limit, so that neither the app's handlers nor other kinds of call
    delay it.
    """
    if (limiters := _limiters.get(None)) is None:
        _limiters.set(limiters := {})
    limiter = limiters.get(kind) or limiters.setdefault(kind, anyio.CapacityLimiter(MAX_THREADS))
    return await anyio.to_thread.run_sync(call, *arguments, abandon_on_cancel=True, limiter=limiter)


class Stopwatch:
    """Call it to get the seconds that have elapsed since it was created.

    It also reads the wall clock, the only clock that advances while a virtual machine is frozen.
    """

    __slots__ = ("_boot", "_wall")

    def __init__(self) -> None:
        self._boot, self._wall = now(), time.time()

    def __call__(self) -> float:
        return max(now() - self._boot, time.time() - self._wall)


class _Socket(ssl.SSLSocket):
    """Ends every read by `deadline`, so that a response that trickles in still times out."""

    deadline: float

    def recv_into(self, buffer: Any, nbytes: int | None = None, flags: int = 0) -> int:
        self.settimeout(time_left(self.deadline))
        return super().recv_into(buffer, nbytes, flags)


class Nodes:
    """The nodes of one cluster, with their connections.

    `tls` builds the TLS context, and is called again when one of `files` changes.
    """

    def __init__(self, urls: list[str], tls: Callable[[], ssl.SSLContext], files: Sequence[Any]):
        self._urls = [urlsplit(url.rstrip("/")) for url in urls]
        if not urls or not all(
            it.scheme == "https" and it.hostname and it.port != 0 and "@" not in it.netloc
            for it in self._urls
        ):
            raise ValueError("the cluster's URLs (CHANCERY_URL) must be like https://HOST:PORT")
        self.name = ", ".join(urls)
        self._tls, self._files = tls, files
        self._turn = 0
        """Counts failures. It selects a URL, and then the first of that URL's addresses to try."""
        self._pool: tuple[object, ssl.SSLContext, list[list[HTTPSConnection]]] | None = None
        self._connections()

    def call(self, prepare: Callable[[], Request], deadline: float) -> Answer:
        """Try the nodes in turn, and return the first answer that is not a server error.

        `prepare` builds each attempt's request.
        """
        timeout = min(max(deadline - time.monotonic(), ATTEMPT_SECONDS / 2), ATTEMPT_SECONDS)
        failures, pause = 0, 0.05
        while True:
            try:
                request, turn = prepare(), self._turn
                index = turn % len(self._urls)
                try:
                    answer = self._attempt(index, request, timeout)
                    if answer.status < 500:
                        return answer
                    why = answer.json().get("error_description") or f"status {answer.status}"
                except (OSError, HTTPException) as error:
                    why = str(error) or type(error).__name__
                    if isinstance(error, ssl.SSLCertVerificationError):
                        why += "; check CHANCERY_ROOT, and the names in the certificate"
                why = f"{self._urls[index].netloc}: {why}"
                if self._turn == turn:
                    self._turn = turn + 1
            except ValueError as error:  # A credential's file may be in the middle of an update.
                why = str(error)
            if (failures := failures + 1) % len(self._urls) == 0:
                time.sleep(random.uniform(pause / 2, pause))
                pause = min(pause * 2, 0.5)
            if (timeout := min(deadline - time.monotonic(), ATTEMPT_SECONDS)) < 0.05:
                raise Unavailable(f"no node of {self.name} answered ({why})")

    def _attempt(self, index: int, request: Request, timeout: float) -> Answer:
        url, (context, idle) = self._urls[index], self._connections()
        try:
            connection = idle[index].pop()
            connection.sock.settimeout(timeout)
        except IndexError:
            connection = HTTPSConnection(url.netloc, context=context)
            plain = self._connect(connection.host, connection.port, timeout)
            connection.sock = context.wrap_socket(plain, server_hostname=connection.host)
        cast(_Socket, connection.sock).deadline = time.monotonic() + timeout
        headers = dict(request.headers)
        if request.content_type:
            headers["content-type"] = request.content_type
        is_healthy = False
        try:
            connection.request(request.method, url.path + request.target, request.body, headers)
            with connection.getresponse() as response:
                body = response.read(MAX_ANSWER)
                if len(body) >= MAX_ANSWER or response.length:
                    raise ConnectionError("its response is truncated or is larger than 1 MiB")
            is_healthy = response.status < 500
            return Answer(response.status, {k.lower(): v for k, v in response.getheaders()}, body)
        finally:
            if is_healthy and connection.sock:
                idle[index].append(connection)
            else:
                connection.close()
            with suppress(IndexError):  # After a failure, the others are probably broken too.
                while not is_healthy:
                    idle[index].pop().close()

    def _connect(self, host: str, port: int, timeout: float) -> socket.socket:
        """Connect to one address of `host`. After a failure, another address comes first."""
        found = [str(it[4][0]) for it in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        first = self._turn // len(self._urls) % len(found)
        addresses = found[first:] + found[:first]
        while True:
            try:
                plain = socket.create_connection((addresses.pop(0), port), timeout)
            except OSError as error:
                if not addresses or isinstance(error, TimeoutError):
                    raise
            else:
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return plain

    def _connections(self) -> tuple[ssl.SSLContext, list[list[HTTPSConnection]]]:
        """Return the TLS context, and the idle connections for each URL.

        Both are created anew in a forked process, and when a TLS file changes.
        """
        version: list[object] = [os.getpid()]
        with suppress(OSError):  # `_tls` explains it.
            version += [(it.st_ino, it.st_ctime_ns, it.st_size) for it in map(os.stat, self._files)]
        if not (pool := self._pool) or pool[0] != version:
            context = self._tls()
            context.sslsocket_class = _Socket
            pool = self._pool = version, context, [[] for _ in self._urls]
        return pool[1:]
