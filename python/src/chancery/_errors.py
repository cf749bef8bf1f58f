"""The SDK's exceptions."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterable
from functools import cache
from typing import TYPE_CHECKING, Any


def of_http_clients(name: str) -> Iterable[type]:
    """The class `name` from httpx and httpx2, if installed. Each library accepts only its own."""
    for module in ("httpx", "httpx2"):
        try:
            yield getattr(importlib.import_module(module), name)
        except ImportError:
            continue


if TYPE_CHECKING:
    _RequestError = Exception
else:
    # MCP clients propagate only `RequestError` to the code that awaits a response.
    _RequestError = type("_RequestError", (*of_http_clients("RequestError"), Exception), {})


class ChanceryError(_RequestError):
    """The base class of Chancery errors.

    `code` is the OAuth error code, and `reason` the cluster's reason code. Either may be empty.

    It is also a `RequestError` of httpx and httpx2, since a request was not sent.
    """

    def __init__(self, message: str, *, code: str = "", reason: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.reason = reason
        self.request: Any = None


class TokenRefused(ChanceryError):
    """The token was refused: for example, no grant covers the URL, a scope or a tool."""


class Unavailable(ChanceryError):
    """The workload agent or the cluster is unreachable. A later retry may succeed."""


class Throttled(Unavailable):
    """The agent may get no token for another `retry_after` seconds."""

    def __init__(
        self, message: str, *, code: str = "", reason: str = "", retry_after: float = 1.0
    ) -> None:
        super().__init__(message, code=code, reason=reason)
        self.retry_after = retry_after


class Stopped(TokenRefused):
    """The work must stop, because of a suspension or a revocation.

    In a client, it concerns the agent or whoever it acts for. In a service, `check()` raises it
    when the caller's token is no longer valid.
    """


class NotAllowed(ChanceryError):
    """The caller's token does not allow this tool call."""


def not_allowed(message: str, reason: str) -> NotAllowed:
    """Version 2 of the MCP SDK shows a client only the message of its own `ToolError`."""
    tool_error = getattr(sys.modules.get("mcp.server.mcpserver.exceptions"), "ToolError", None)
    kind = _not_allowed_and(tool_error) if tool_error else NotAllowed
    return kind(message, code="tool_call_not_allowed", reason=reason)


@cache
def _not_allowed_and(other: type) -> type[NotAllowed]:
    return type("NotAllowed", (NotAllowed, other), {})


def find[ErrorT: Exception](kind: type[ErrorT], error: BaseException | None) -> ErrorT | None:
    """`error` itself, or the first error of that kind in an exception group."""
    if isinstance(error, kind):
        return error
    members = getattr(error, "exceptions", None)
    found = (find(kind, member) for member in members) if isinstance(members, tuple) else ()
    return next(filter(None, found), None)
