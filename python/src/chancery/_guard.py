"""Checks a service's calls without a framework. The ASGI and WSGI middleware build on it."""

from __future__ import annotations

import logging
import os
import string
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, TypedDict, Unpack
from urllib.parse import quote

from . import _refusals as refusals
from ._admission import Admission
from ._asgi import Scope
from ._caller import Caller
from ._cluster import Cluster, checker
from ._direct import Direct
from ._errors import Unavailable
from ._evidence import bound_url, evidence, scope_of
from ._holds import end_request
from ._http import Request
from ._public_url import PublicUrl
from ._refusals import DPOP_ALGORITHMS, Refused
from ._reporter import reporter_for
from ._request_binding import PerRequest, check_kind, is_request_bound, sha256
from ._tokens import words

WELL_KNOWN = "/.well-known/oauth-protected-resource"
METADATA_HEADERS = {"content-type": "application/json", "cache-control": "max-age=300"}
log = logging.getLogger("chancery")


def public_paths(public: str | Iterable[str]) -> frozenset[str]:
    """A string is one path. Its characters would include `/`."""
    return frozenset([public] if isinstance(public, str) else public)


class Facts(TypedDict, total=False):
    """What else a service knows about a request."""

    dpop: str | None
    certificate: bytes | None
    body: bytes | None
    tool: str | None
    arguments: Mapping[str, Any] | None


class Guard:
    """Checks calls to the service `url`, for a server that `protect` does not support.

    Create one, and use it from any thread, event loop or forked worker. The arguments are those of
    `protect`. With `check_tools=False`, every handler must call the caller's `check_tool()`.
    """

    def __init__(
        self,
        url: str,
        scopes: str | Iterable[str] = (),
        *,
        require: PerRequest | None = None,
        check_tools: bool = True,
        socket: str | os.PathLike[str] | None = None,
        cluster: Cluster | None = None,
    ) -> None:
        check_kind("require", require)
        self._url, self._scopes, self._require = url, words(scopes), require
        self._check_tools = check_tools
        self._endpoint = checker(socket, cluster)
        self._reporter = reporter_for(self._endpoint)
        self._public_url = PublicUrl(url)
        path = self._public_url.path
        self._metadata_path = WELL_KNOWN + ("" if path == "/" else path)

    def check(
        self, authorization: str | None, method: str, path: str, **facts: Unpack[Facts]
    ) -> Caller:
        """Check and record one call. Return its caller, or raise `Refused`.

        The caller's `check()` works until the token expires, or for as long as it has a hold.

        Args:
            authorization: The `Authorization` header, such as `Bearer TOKEN`.
            method: The HTTP method.
            path: The path and query as they arrived, without percent-decoding. It may be a whole
                URL, whose scheme and host are ignored.
            dpop: The `DPoP` header.
            certificate: The client's TLS certificate, in DER.
            body: The request's body. Without it, request-bound tokens are refused.
            tool: The tool that is called. Without it, tokens with tool limits are refused.
            arguments: The tool's arguments.
        """
        with self._admitting(authorization, method, path, facts) as admission:
            caller = admission.admit_blocking()
        admission.send_report_blocking()
        end_request(caller, admission.following, has_succeeded=True)
        return caller

    async def check_async(
        self, authorization: str | None, method: str, path: str, **facts: Unpack[Facts]
    ) -> Caller:
        """Like `check`, without blocking the event loop."""
        with self._admitting(authorization, method, path, facts) as admission:
            try:
                caller = await admission.admit()
                await admission.send_report()
            finally:
                await admission.following.aclose()
        end_request(caller, admission.following, has_succeeded=True)
        return caller

    @contextmanager
    def _admitting(
        self, authorization: str | None, method: str, path: str, facts: Facts
    ) -> Iterator[Admission]:
        if unknown := facts.keys() - Facts.__optional_keys__:
            raise TypeError(f"unexpected keyword argument {unknown.pop()!r}")
        headers = authorization or "", facts.get("dpop") or ""
        if not all(isinstance(text, str) for text in (method, path, *headers)):
            raise TypeError("pass the method, the path and the headers as str")
        target = quote(path, string.punctuation, errors="surrogatepass").encode()
        scope = scope_of(method, target, authorization, facts.get("dpop"))
        try:
            question = self._question(scope, "")
            if certificate := facts.get("certificate"):
                question["certificate_sha256"] = sha256(certificate)
            if (body := facts.get("body")) is not None and self._needs_body(question):
                self._bind(question, scope, "", body)
            yield self._admission(question, facts.get("tool"), facts.get("arguments"))
        except Refused as refusal:
            refusal._complete_challenge(scope["headers"], self._metadata_url(""))
            raise

    def _admission(
        self,
        question: dict[str, Any],
        tool: str | None = None,
        arguments: Mapping[str, Any] | None = None,
    ) -> Admission:
        """The admission of a call whose body is not searched for MCP messages."""
        checks_tools = tool is not None or not self._check_tools
        return Admission(
            self._endpoint,
            self._reporter,
            question,
            tool or "",
            checks_tools=checks_tools,
            refuses_limits=not checks_tools,
            arguments=None if tool is None else arguments or {},
        )

    def _question(self, scope: Scope, root: str) -> dict[str, Any]:
        """The request to `/verify`. Raises `Refused`."""
        question = evidence(scope, self._public_url, root)
        question["resource"], question["scope"] = self._url, self._scopes
        if self._require:
            question["require"] = self._require
        return question

    def _needs_body(self, question: dict[str, Any]) -> bool:
        return is_request_bound(question.get("token", ""))

    def _bind(self, question: dict[str, Any], scope: Scope, root: str, body: bytes) -> None:
        """Add what a request-bound token is compared with."""
        question["url"] = bound_url(scope, self._public_url, root)
        question["body_sha256"] = sha256(body)

    def _flush(self) -> None:
        """Report every waiting call, because the process is about to exit."""
        if isinstance(self._endpoint, Direct) and self._endpoint.reuse:
            self._endpoint.reuse.reporter.flush()
        self._reporter.flush()

    def _metadata_url(self, root: str) -> str:
        # Behind a proxy that strips a prefix, only URLs with that prefix may reach this app.
        return self._public_url.origin + self._public_url.stripped(root) + self._metadata_path

    def _metadata(self) -> dict[str, Any]:
        """The protected resource metadata (RFC 9728). This blocks, and raises `Refused`."""
        try:
            said = self._endpoint.call(Request("GET", "/identity"), retry_for=5).json()
            if not said.get("issuer"):
                unknown = "the workload agent does not know the issuer yet"
                raise Unavailable(said.get("error_description", unknown))
        except Unavailable as error:
            log.error("cannot serve the protected resource metadata: %s", error)
            raise refusals.unknown() from None
        document: dict[str, Any] = {
            "resource": self._url,
            "authorization_servers": [said["issuer"]],
            "bearer_methods_supported": ["header"],
            "dpop_signing_alg_values_supported": DPOP_ALGORITHMS,
        }
        if self._scopes:
            document["scopes_supported"] = self._scopes.split()
        return document
