"""Finds the MCP calls in a request, reports and counts them, and enforces tool limits."""

from __future__ import annotations

import json
from typing import Any

from . import _messages
from . import _reasons as reasons
from . import _refusals as refusals
from ._asgi import Message, Refusal, Scope, Send
from ._body import Body, TooLong
from ._mcp import LONGEST_BODY, Ambiguous, SessionCalls
from ._messages import JsonObject
from ._reporter import Report
from ._sse import EventStream
from ._throttle import Deferred, Throttle
from ._tool_limits import Limits

TOOL_CALL_NOT_ALLOWED = -32003
TRY_AGAIN = -32005
"""JSON-RPC error codes, from the range that is left to servers."""
UNREAD_SECONDS = 5.0
"""How long the report of a call waits for the app to begin reading its body."""
UNREADABLE_CALLS = 100
"""How many calls a throttle counts for a body that may be a batch, but cannot be read."""
UNCHECKABLE = "the token has tool limits, and the message cannot be checked against them"


def may_carry_messages(scope: Scope) -> bool:
    """Whether a request needs an inspection even if its token has no tool limits."""
    return scope["type"] != "http" or _is_json_post(scope)


def _is_json_post(scope: Scope) -> bool:
    return scope.get("method") == "POST" and _messages.is_declared_json(scope["headers"])


class Inspection:
    """Inspects one request. Without `limits`, it only observes the body as the app reads it.

    Without `throttle`, an outer inspection counts and reports the calls, and this adds refusals.
    """

    def __init__(
        self, scope: Scope, body: Body, limits: Limits, report: Report, throttle: Throttle | None
    ) -> None:
        self._headers = scope["headers"]
        self._body = body
        self._limits = limits
        self._report = report
        self._throttle = throttle
        self._frame: Message | None = None
        """The WebSocket message being checked. It is kept if the app's `receive` is cancelled."""
        self._is_http = scope["type"] == "http"
        self._seen = bytearray() if throttle and _is_json_post(scope) else None
        self._checked: list[JsonObject] | None = None
        if self._seen is not None:
            report.await_body(UNREAD_SECONDS)

    async def admit(self, refuse: Refusal, stream: EventStream | None) -> bool:
        """Check the body before the app runs. If this returns False, the request is answered.

        Raises `Deferred`.
        """
        if not self._limits or not self._is_http:
            return True
        if self._throttle:
            self._report.await_body()
        messages: list[JsonObject] = []
        try:
            messages = await self._read()
            why = _messages.first_refusal(self._limits, messages)
        except TooLong:
            why = f"{UNCHECKABLE}: it is longer than {self._body.limit} bytes"
        except ValueError as error:
            why = f"{UNCHECKABLE}: {error}"
        await self._count_body(messages, reasons.TOOL_CALL_NOT_ALLOWED if why else "")
        if not why:
            self._checked = messages
            return True
        # An MCP client passes a JSON-RPC error on, but an HTTP error ends its session.
        answer = _error(messages, why)
        if answer["id"] is None:
            await refuse(refusals.not_allowed(why))
        elif stream is None:
            await refuse.answer(200, answer)
        else:
            await stream.answer(answer)
            await refuse.answer(202, answer)
        return False

    async def _read(self) -> list[JsonObject]:
        """Forms and files are streamed to the app: no server could read them as a tool call."""
        start = await self._body.peek(lambda part: part.lstrip(_messages.PADDING))
        is_declared = _messages.is_declared_json(self._headers)
        if start and (
            is_declared or _messages.is_encoded(self._headers) or _messages.could_be_json(start)
        ):
            return _messages.parse_strictly(await self._body.read(), self._headers)
        return []

    async def _count_body(
        self, messages: list[JsonObject], reason: str = "", unread_calls: int = 0
    ) -> None:
        names = _messages.names(messages)
        if self._throttle is None:
            if reason:
                self._report.refuse(reason)
            return
        try:
            await self._throttle.count(max(len(names), unread_calls) - 1)
        except Deferred as error:
            self._report.name(names[:1] if error.is_throttled else names, error.reason)
            raise
        self._report.name(names, reason)

    async def receive(self, send: Send) -> Message:
        """The next message for the app. Refused WebSocket messages are answered and skipped."""
        if self._seen is not None and self._checked is None:
            self._report.await_body()
        while True:
            message = self._frame or await self._body.receive()
            if message["type"] != "websocket.receive":
                return message
            self._frame = message
            refusal = await self._check_frame(message)
            self._frame = None
            if refusal is None:
                return message
            await send({"type": "websocket.send", "text": json.dumps(refusal)})

    async def on_receive(self, message: Message, calls: SessionCalls) -> None:
        """Watch a part of the body. After `Ambiguous` or `Deferred`, the app must not get it."""
        if self._seen is None or message["type"] != "http.request":
            return
        if self._checked is not None:
            self._seen = None
            calls.begin(self._checked)
            return
        self._seen += message.get("body", b"")
        is_too_long = len(self._seen) > (LONGEST_BODY if calls.has_session else self._body.limit)
        if message.get("more_body") and not is_too_long:
            return
        body, self._seen = self._seen, None
        try:
            if is_too_long:
                raise ValueError(f"it is longer than {LONGEST_BODY >> 20} MiB")
            messages = _messages.parse(bytes(body))
        except ValueError as error:
            if calls.has_session:
                self._report.name([])
                raise Ambiguous(f"the message cannot be read: {error}") from None
            is_array = bytes(body.lstrip(_messages.PADDING)[:1]) in (b"", b"[")
            may_be_batch = (is_too_long and is_array) or _messages.is_encoded(self._headers)
            await self._count_body([], unread_calls=UNREADABLE_CALLS if may_be_batch else 0)
            return
        await self._count_body(messages)
        calls.begin(messages)

    async def _check_frame(self, frame: Message) -> JsonObject | None:
        """The error that answers a WebSocket message; None if the app may get the message."""
        text = frame.get("text")
        # A lone surrogate becomes invalid UTF-8, which `parse_strictly` refuses.
        data = (frame.get("bytes") or b"") if text is None else text.encode(errors="surrogatepass")
        if not data.strip() or not _messages.could_be_json(data):
            return None
        messages: list[JsonObject] = []
        why = ""
        try:
            if self._limits:
                messages = _messages.parse_strictly(data)
                why = _messages.first_refusal(self._limits, messages)
            else:
                messages = _messages.parse(data)
        except ValueError as error:
            why = f"{UNCHECKABLE}: {error}" if self._limits else ""
        names = _messages.names(messages)
        if self._throttle:
            try:
                await self._throttle.count(_messages.count_requests(messages))
            except Deferred as error:
                if not error.is_throttled:
                    self._report.add_frame(names, error.reason)
                wait = error.retry_after
                return _error(messages, str(error), TRY_AGAIN, error.reason, retry_after=wait)
            self._report.add_frame(names, reasons.TOOL_CALL_NOT_ALLOWED if why else "")
        elif why:
            self._report.refuse(reasons.TOOL_CALL_NOT_ALLOWED)
        return _error(messages, why) if why else None


def _error(
    messages: list[JsonObject],
    why: str,
    code: int = TOOL_CALL_NOT_ALLOWED,
    reason: str = reasons.TOOL_CALL_NOT_ALLOWED,
    **data: Any,
) -> JsonObject:
    """A JSON-RPC error. It has an id only if it answers a single request."""
    id = messages[0].get("id") if len(messages) == 1 else None
    error = {"code": code, "message": why, "data": {"reason": reason, **data}}
    return {"jsonrpc": "2.0", "id": id if isinstance(id, (str, int)) else None, "error": error}
