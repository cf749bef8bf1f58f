"""Gets tokens for one service from the workload agent or the cluster."""

from __future__ import annotations

import math
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import NamedTuple
from urllib.parse import urlsplit

import anyio

from ._cluster import Cluster, checker
from ._endpoint import Endpoint
from ._errors import ChanceryError, Stopped, Throttled, TokenRefused, Unavailable, find
from ._http import Answer, Request
from ._mcp_client import guard_sessions
from ._minting import Wanted
from ._nodes import in_thread
from ._request_binding import PerRequest, check_kind, origin_of, request_url, sha256
from ._retries import Retries, retry_after
from ._signing import jose, proof

RETRY_SECONDS = 10.0
"""How long to retry while the workload agent restarts, has no identity, or reaches no node."""


class Target(NamedTuple):
    """The request that a token is for."""

    method: str
    url: str
    body: bytes


def words(scopes: str | Iterable[str]) -> str:
    """Scopes as OAuth writes them, separated by spaces."""
    return scopes if isinstance(scopes, str) else " ".join(scopes)


class TokenSource:
    """The part of `Auth` that is independent of any HTTP client."""

    def __init__(
        self,
        url: str,
        scopes: str | Iterable[str] = (),
        *,
        tenant: str | None = None,
        subject_token: str | Callable[[], str] | None = None,
        may_act: str | None = None,
        tools: str | Iterable[str] | None = None,
        per_request: PerRequest | None = None,
        max_wait: float = 30.0,
        origin: str | None = None,
        socket: str | os.PathLike[str] | None = None,
        cluster: Cluster | None = None,
        bearer: bool = False,
    ) -> None:
        checker(socket, cluster)
        if cluster and per_request:
            raise ValueError("per_request needs the workload agent: omit it, or omit cluster")
        check_kind("per_request", per_request)
        if not max_wait >= 0:
            raise ValueError("max_wait must be a number of seconds, 0 or more")
        self.url = url
        self.scopes = words(scopes)
        self._subject_token, self._tenant = subject_token, tenant
        named = {"tenant": tenant, "may_act": may_act}
        self._narrowing = [_field(name, it) for name, it in named.items() if it is not None]
        if tools is not None:
            limits = [tools] if isinstance(tools, str) else list(tools)
            self._narrowing += [_field("tool", limit) for limit in limits or [""]]
        self._per_request = per_request
        self._max_wait = max_wait
        if callable(subject_token):
            guard_sessions()
        # An audience such as `grpc://ledger` has no origin.
        own = origin_of(url) if urlsplit(url).scheme in ("http", "https") else ""
        if not urlsplit(url).scheme:
            raise ValueError(
                f"{url!r} is not a valid URL: it must begin with https://, or another scheme"
            )
        self._origin = origin_of(origin) if origin else own
        # The service checks bound tokens against `url`, even if it is reached at another origin.
        self._service_origin = own or self._origin
        self._socket, self._cluster = socket, cluster
        self._uses_dpop = bool(cluster) and not bearer
        self._latest: str | None = None
        self._refused: str | None = None

    def __repr__(self) -> str:
        return f"Auth({self.url!r}, {self.scopes!r})"

    def token(
        self, refused: str | None = None, *, method: str = "", url: str = "", body: bytes = b""
    ) -> str:
        """Return a token for any HTTP client, or for the next agent.

        To replace a rejected token, pass it as `refused`. With `per_request`, pass the `method`,
        `url` and `body` of the request.
        """
        return self._mint(self._retries(), self._target(method, url, body), refused)

    async def token_async(
        self, refused: str | None = None, *, method: str = "", url: str = "", body: bytes = b""
    ) -> str:
        """The async version of `token`."""
        return await self._mint_async(self._retries(), self._target(method, url, body), refused)

    def headers(
        self, method: str, url: str, body: bytes = b"", refused: str = ""
    ) -> dict[str, str]:
        """Return the headers for one request.

        After a 401, pass the refused request's `Authorization` header as `refused` to get a new
        token.
        """
        self._check_origin(url)
        target, refused = Target(method, url, body), refused.rpartition(" ")[2]
        return self._headers(self._mint(self._retries(), target, refused), target)

    def _headers(self, token: str, target: Target) -> dict[str, str]:
        if not self._uses_dpop:
            return {"Authorization": f"Bearer {token}"}
        url = request_url(self._service_origin, urlsplit(target.url).path, "")
        signed = proof(target.method.upper(), url, token=token)
        return {"Authorization": f"DPoP {token}", "DPoP": signed}

    @asynccontextmanager
    async def detect_stop(self) -> AsyncIterator[None]:
        """Raise a plain `Stopped` if the block fails because of a stop.

        MCP clients wrap errors in exception groups, and report a call that the server cancelled
        with an error of their own. After such an error, this asks for a new token to find out.
        """
        try:
            yield
        except Stopped:
            raise
        except Exception as error:
            stop = find(Stopped, error) or await self._probe_async(self._latest)
            if stop is None:
                raise
            raise Stopped(str(stop), code=stop.code, reason=stop.reason) from error

    def _probe(self, refused: str | None) -> Stopped | None:
        """Request a new token after a failed request, to learn whether the agent was stopped.

        Returns the `Stopped` error to raise if so, and otherwise None.
        """
        try:
            self._mint(
                Retries(None, 0),
                Target("GET", self._origin, b"") if self._origin else None,
                refused,
            )
        except ChanceryError as error:
            if stop := find(Stopped, error):
                effect = "the request was stopped, and may have had an effect: " if refused else ""
                return Stopped(f"{effect}{stop}", code=stop.code, reason=stop.reason)
        return None

    async def _probe_async(self, refused: str | None) -> Stopped | None:
        return await in_thread("tokens", self._probe, refused)

    def _target(self, method: str, url: str, body: bytes) -> Target | None:
        if self._per_request and method and url:
            self._check_origin(url)
            return Target(method, url, body)
        if self._per_request:
            raise ValueError("a per-request token needs its request: pass method=, url= and body=")
        if method or url or body:
            raise ValueError("to bind a token to a request, use Auth(url, per_request=...)")
        return None

    def _check_origin(self, url: str) -> None:
        """A token must not reach a server that it is not for."""
        if origin_of(url) != self._origin:
            raise ChanceryError(
                f"this client's token is for {self.url}, but the request goes to {origin_of(url)}: "
                "use another client, or set the origin with Auth(url, origin=...)"
            )

    def _subject(self) -> list[tuple[str, str]]:
        source = self._subject_token
        if source is None:
            return []
        return [_field("subject_token", source() if callable(source) else source)]

    def _retries(self, within: float = math.inf) -> Retries:
        # A throttle may be on an agent in the subject token, and must not delay other subjects.
        source = self._cluster or Endpoint.at(self._socket).path
        key = (source, self.url, self._tenant, hash(tuple(self._subject())))
        return Retries(key, min(self._max_wait, within))

    def _mint(
        self,
        retries: Retries,
        target: Target | None,
        refused: str | None = None,
        deadline: float = math.inf,
    ) -> str:
        """Get a token for the HTTP request `target`, or a bearer token if `target` is None."""
        wanted, refused = self._wanted(target), self._take_refused(refused)
        end = 0 if self._cluster else min(time.monotonic() + RETRY_SECONDS, deadline)
        while True:
            if self._cluster:
                until = min(time.monotonic() + RETRY_SECONDS, deadline)
                answer = self._cluster._minter.get(wanted, refused, until)
            else:
                endpoint, within = Endpoint.at(self._socket), deadline - time.monotonic()
                answer = endpoint.call(
                    _form(wanted, refused), retry_for=RETRY_SECONDS, within=within
                )
            if (pause := _pause(answer, end, retries)) is None:
                return self._read(answer)
            time.sleep(pause)

    async def _mint_async(
        self, retries: Retries, target: Target | None, refused: str | None = None
    ) -> str:
        wanted, refused = self._wanted(target), self._take_refused(refused)
        end = 0 if self._cluster else time.monotonic() + RETRY_SECONDS  # A cluster retries itself.
        while True:
            if self._cluster:
                minter, until = self._cluster._minter, time.monotonic() + RETRY_SECONDS
                cached = minter.cached(wanted, refused)
                answer = cached or await in_thread("tokens", minter.get, wanted, refused, until)
            else:
                endpoint = Endpoint.at(self._socket)
                answer = await endpoint.call_async(_form(wanted, refused), retry_for=RETRY_SECONDS)
            if (pause := _pause(answer, end, retries)) is None:
                return self._read(answer)
            await anyio.sleep(pause)

    def _wanted(self, target: Target | None) -> Wanted:
        fields = [("resource", self.url), *self._subject(), *self._narrowing]
        fields += [("scope", self.scopes)] if self.scopes else []
        if target and self._per_request:
            parts = urlsplit(target.url)
            fields += [
                ("request_method", target.method.upper()),
                ("request_url", request_url(self._service_origin, parts.path, parts.query)),
                ("request_body_sha256", sha256(target.body)),
            ]
            fields += [("single_use", "true")] if self._per_request == "single_use" else []
        return Wanted(tuple(fields), dpop=bool(target and self._uses_dpop and jose()))

    def _take_refused(self, refused: str | None) -> str | None:
        refused, self._refused = refused or self._refused, None
        return None if self._per_request else refused

    def _read(self, answer: Answer) -> str:
        said = answer.json()
        token = said.get("access_token")
        if answer.status == 200 and isinstance(token, str):
            self._latest = token
            return token
        code, reason = str(said.get("error", "")), str(said.get("reason", ""))
        status = f"the {'cluster' if self._cluster else 'workload agent'} returned {answer.status}"
        message = f"no token for {self.url}: {said.get('error_description') or code or status}"
        if answer.status == 429:
            seconds = retry_after(answer.headers) or 1.0
            raise Throttled(message, code=code, reason=reason, retry_after=seconds)
        if answer.status >= 500:
            raise Unavailable(message, code=code, reason=reason)
        kind = Stopped if said.get("stopped") is True else TokenRefused
        raise kind(message, code=code, reason=reason)


def _form(wanted: Wanted, refused: str | None) -> Request:
    return Request.form("/token", [*wanted.fields, *([("refused", refused)] if refused else [])])


def _field(name: str, value: object) -> tuple[str, str]:
    """The workload agent takes an empty parameter as omitted, and would return a wider token."""
    if not isinstance(value, str) or not value:
        raise ValueError(f"`{name}` is empty or is not a string: give it a value, or omit it")
    return name, value


def _pause(answer: Answer, end: float, retries: Retries) -> float | None:
    """How long to wait before retrying; None if the response is final."""
    seconds = retry_after(answer.headers) or 1.0
    if answer.status == 429:
        return seconds if retries.spend(seconds) else None
    left = end - time.monotonic()
    return min(seconds, left) if answer.status == 503 and left > 0 else None
