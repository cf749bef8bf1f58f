"""How a client and a service describe the request that a token is bound to."""

from __future__ import annotations

import hashlib
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from functools import lru_cache
from typing import Any, Literal, get_args
from urllib.parse import urlsplit

PerRequest = Literal["request_bound", "single_use"]
DEFAULT_PORTS = {"http": 80, "https": 443}


def check_kind(option: str, kind: str | None) -> None:
    if kind is not None and kind not in get_args(PerRequest):
        raise ValueError(f'{option} must be "request_bound" or "single_use", not {kind!r}')


def origin_of(url: str) -> str:
    """`scheme://host[:port]` in lower case, without a default port."""
    parts = urlsplit(url)
    if parts.scheme not in DEFAULT_PORTS or not parts.hostname:
        raise ValueError(
            f"{url!r} is not a valid service URL: it must begin with https:// or http://"
        )
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    port = "" if parts.port in (None, DEFAULT_PORTS[parts.scheme]) else f":{parts.port}"
    return f"{parts.scheme}://{host}{port}"


def request_url(origin: str, path: str, query: str) -> str:
    """The URL that both sides compare byte for byte. ASGI cannot tell `/a?` from `/a`."""
    return origin + (path or "/") + (f"?{query}" if query else "")


def sha256(data: bytes) -> str:
    return urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()


def is_request_bound(token: str) -> bool:
    """Whether the token claims to be bound to a request. Nothing is verified here."""
    return _is_transaction(token.partition(".")[0])


@lru_cache(maxsize=64)
def _is_transaction(header: str) -> bool:
    return header_of(header).get("typ") == "transaction+jwt"


def satisfies(token: str, required: PerRequest) -> bool:
    """Whether a verified token is of the required kind."""
    if not is_request_bound(token):
        return False
    return required == "request_bound" or claims_of(token).get("request", {}).get("once") is True


def header_of(token: str) -> dict[str, Any]:
    return _part(token, 0)


def claims_of(token: str) -> dict[str, Any]:
    """A token's claims. Nothing is verified here."""
    return _part(token, 1)


def _part(token: str, index: int) -> dict[str, Any]:
    try:
        part = json.loads(urlsafe_b64decode(token.split(".")[index] + "==").decode())
    except IndexError, ValueError, RecursionError:
        return {}
    return part if isinstance(part, dict) else {}
