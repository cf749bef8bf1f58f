"""Extracts a request's credentials: the token, and the proof of any key that it is bound to."""

from __future__ import annotations

import re
import ssl
from typing import Any
from urllib.parse import quote

from ._asgi import Scope
from ._proofs import unverified_claims
from ._public_url import PublicUrl
from ._refusals import Refused, challenged
from ._request_binding import sha256

LONGEST_TOKEN = 16_384
ABSOLUTE_FORM = re.compile(r"https?://[^/]+", re.IGNORECASE)
"""Scheme and host in a request target (RFC 9112 §3.2.2). Like `Host`, they are untrusted."""


def _unreadable(why: str) -> Refused:
    return challenged(400, "invalid_request", why)


def scope_of(method: str, target: bytes, authorization: str | None, dpop: str | None) -> Scope:
    """The parts of an ASGI scope that this module reads, for a request from another server."""
    values = (b"authorization", authorization), (b"dpop", dpop)
    headers = [(name, it.encode(errors="surrogatepass")) for name, it in values if it is not None]
    path, _, query = target.partition(b"?")
    return {
        "method": method,
        "path": "",
        "raw_path": path,
        "query_string": query,
        "headers": headers,
    }


def evidence(scope: Scope, public: PublicUrl, root: str) -> dict[str, Any]:
    """The request's credentials, in the format of `/verify`. Raises `Refused`."""
    found: dict[str, Any] = {"method": scope.get("method", "GET")}
    scheme, _, token = (_one(scope, b"authorization") or "").partition(" ")
    scheme = scheme.lower()
    if scheme in ("bearer", "dpop"):
        found["token"] = token = token.lstrip(" ")
        if not 0 < len(token) <= LONGEST_TOKEN:
            raise _unreadable("the Authorization header has no token, or one that is too long")
    # With the Bearer scheme a proof is ignored, so a bound token is refused (RFC 9449 §7.2).
    if scheme == "dpop":
        proof = _one(scope, b"dpop")
        if proof is None:
            raise _unreadable("the DPoP scheme needs a proof in the DPoP header")
        found |= {
            "dpop": proof,
            "url": public.requested(_path(scope), root, unverified_claims(proof).get("htu")),
        }
    if "extensions" in scope and (certificate := _certificate(scope)):
        found["certificate_sha256"] = sha256(certificate)
    return found


def bound_url(scope: Scope, public: PublicUrl, root: str) -> str:
    """The URL, with its query, that a request-bound token must name.

    The token limits its own holder, so it has no say in whether a prefix was stripped.
    """
    url = public.requested(_path(scope), root, None)
    query = scope.get("query_string", b"").decode("latin-1")
    return f"{url}?{query}" if query else url


def _path(scope: Scope) -> str:
    """The raw path that the client signed. ASGI's `path` is percent-decoded."""
    raw: bytes = scope.get("raw_path") or quote(scope["path"]).encode()
    path = raw.partition(b"?")[0].decode("latin-1")
    if absolute := ABSOLUTE_FORM.match(path):
        path = path[absolute.end() :] or "/"
    # Without a leading slash, the path would change the host when appended to the origin.
    if not path.startswith("/"):
        raise _unreadable("the request target is not a path")
    return path


def _one(scope: Scope, name: bytes) -> str | None:
    found: bytes | None = None
    for key, value in scope["headers"]:
        if key == name:
            if found is not None:
                raise _unreadable(f"the {name.decode()} header was sent twice")
            found = value
    try:
        return None if found is None else found.decode("ascii").strip(" \t")
    except UnicodeDecodeError:
        raise _unreadable(f"the {name.decode()} header is not ASCII") from None


def _certificate(scope: Scope) -> bytes | None:
    """The client's certificate, if the server provides it (ASGI's `tls` extension)."""
    chain = scope["extensions"].get("tls", {}).get("client_cert_chain") or ()
    return ssl.PEM_cert_to_DER_cert(next(iter(chain))) if chain else None
