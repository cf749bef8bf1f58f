"""Finds the MCP messages in a request body, and checks their tool calls against a token's limits.

What is checked must be what the server runs. So with limits, a body that could be JSON passes only
if every JSON parser reads it in the same way, whatever its path, method and content type.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, NoReturn

from ._asgi import Headers
from ._tool_limits import Limits, refusal

JsonObject = dict[str, Any]
PADDING = b" \t\r\n\x00\xef\xbb\xbf\xfe\xff"
"""White space, and the byte order marks and zeros that `json.loads` takes for UTF-16 or UTF-32."""


def could_be_json(start: bytes) -> bool:
    """Whether a body that starts like this could be a JSON object or array, in any encoding."""
    return start.lstrip(PADDING)[:1] in (b"", b"{", b"[")


def is_declared_json(headers: Headers) -> bool:
    return b"json" in _joined(headers, b"content-type")


def is_encoded(headers: Headers) -> bool:
    return _joined(headers, b"content-encoding").strip() not in (b"", b"identity")


def parse(body: bytes) -> list[JsonObject]:
    """The objects in a body, as the MCP SDKs read them. Raises `ValueError`."""
    return _parse(body)


def parse_strictly(body: bytes, headers: Headers = ()) -> list[JsonObject]:
    """Like `parse`, but refuses a body that parsers may read in different ways."""
    if is_encoded(headers):
        raise ValueError("it has a Content-Encoding")
    harmless = (b"utf-8", b"utf8", *((b"us-ascii", b"iso-8859-1") if body.isascii() else ()))
    charsets = re.findall(rb'charset\s*=\s*"?([^\s";,]*)', _joined(headers, b"content-type"))
    if any(charset not in harmless for charset in charsets):
        raise ValueError("its charset is not UTF-8")
    try:
        text = body.decode()
    except UnicodeError:
        raise ValueError("it is not UTF-8") from None
    return _parse(text, object_pairs_hook=_unique, parse_constant=_no_constant)


def names(messages: list[JsonObject]) -> list[tuple[str, str]]:
    """The method and the tool of each JSON-RPC request. Other JSON is never reported."""
    found = []
    for message in messages:
        method = message.get("method")
        if method == "tools/call":
            tool = _params(message).get("name")
            found.append((method, tool if isinstance(tool, str) else ""))
        elif isinstance(method, str) and "jsonrpc" in message:
            found.append((method, ""))
    return found


def count_requests(messages: list[JsonObject]) -> int:
    """The number of calls, without MCP's notifications: a throttle must not drop a cancellation."""
    notifications = (it for it in messages if str(it.get("method")).startswith("notifications/"))
    return len(names(messages)) - len(names([it for it in notifications if "id" not in it]))


def first_refusal(limits: Limits, messages: list[JsonObject]) -> str:
    """The limit that forbids one of the tool calls; empty if all are allowed."""
    for message in messages:
        if message.get("method") != "tools/call":
            continue
        tool, arguments = _params(message).get("name"), _params(message).get("arguments")
        if not isinstance(tool, str) or not isinstance(arguments, (dict, type(None))):
            return "the token has tool limits, so a call needs a `name`, and `arguments` by name"
        if why := refusal(limits, tool, arguments or {}):
            return why
    return ""


def _params(message: JsonObject) -> JsonObject:
    params = message.get("params")
    return params if isinstance(params, dict) else {}


def _parse(text: bytes | str, **options: Any) -> list[JsonObject]:
    try:
        return list(_objects(json.loads(text, **options))) if text else []
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except json.JSONDecodeError:
        raise ValueError("it is not JSON") from None


def _objects(value: object) -> Iterator[JsonObject]:
    if isinstance(value, dict):
        yield value
    elif isinstance(value, list):
        for item in value:
            yield from _objects(item)


def _unique(pairs: list[tuple[str, Any]]) -> JsonObject:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise ValueError("an object in it has a duplicate key")
    return members


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def _joined(headers: Headers, name: bytes) -> bytes:
    """All values of a header: servers differ in which of several they read."""
    return b",".join(value for key, value in headers if key.lower() == name).lower()
