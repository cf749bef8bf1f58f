"""Inspects what a request brings to the app: it names the calls, and enforces tool limits."""

from __future__ import annotations

import json
from typing import Any

from . import _messages
from ._asgi import Message, Refusal, Scope, Send
from ._body import Body, TooLong
from ._mcp import LONGEST_BODY, Ambiguous, SessionCalls
from ._messages import JsonObject
from ._reporter import NOT_ALLOWED, Report
from ._sse import EventStream
from ._tool_limits import Limits

TOOL_CALL_NOT_ALLOWED = -32003
"""The JSON-RPC error code, from the range that is left to servers."""
UNREAD_SECONDS = 5.0
"""How long the report of a call waits for the app to begin reading its body."""
UNCHECKABLE = "the token has tool limits, and the message cannot be checked against them"


class Inspection:
    """Without `limits`, it only watches the body as the app reads it, and refuses no call."""

    def __init__(self, scope: Scope, body: Body, limits: Limits, report: Report) -> None:
        self._headers = scope["headers"]
        self._body = body
        self._limits = limits
        self._report = report
        self._is_http = scope["type"] == "http"
        is_json = scope.get("method") == "POST" and _messages.is_declared_json(self._headers)
        self._seen = bytearray() if is_json else None
        self._checked: list[JsonObject] | None = None
        if is_json:
            report.await_body(UNREAD_SECONDS)

    async def admit(self, refuse: Refusal, stream: EventStream | None) -> bool:
        """Check the body before the app runs. If this returns False, the request is answered."""
        if not self._limits or not self._is_http:
            return True
        self._report.await_body()
        messages: list[JsonObject] = []
        try:
            messages = await self._read()
            why = _messages.first_refusal(self._limits, messages)
        except TooLong:
            why = f"{UNCHECKABLE}: it is longer than {self._body.limit} bytes"
        except ValueError as error:
            why = f"{UNCHECKABLE}: {error}"
        self._report.name(_messages.names(messages), NOT_ALLOWED if why else "")
        if not why:
            self._checked = messages
            return True
        # An MCP client shows an error to its caller, but a status ends its whole session.
        answer = _error(messages, why)
        if answer["id"] is None:
            await refuse.not_allowed(why)
        elif stream is None:
            await refuse.answer(200, answer, [])
        else:
            await stream.answer(answer)
            await refuse.answer(202, answer, [])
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

    def on_receive(self, message: Message, calls: SessionCalls) -> None:
        """Watch a part of the body. After `Ambiguous`, the app must not get it."""
        if self._seen is None or message["type"] != "http.request":
            return
        if self._checked is not None:
            self._seen = None
            calls.begin(self._checked)
            return
        self._report.await_body()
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
            self._report.name([])
            if calls.has_session:
                raise Ambiguous(f"the message cannot be read: {error}") from None
            return
        self._report.name(_messages.names(messages))
        calls.begin(messages)

    async def admit_frame(self, frame: Message, send: Send) -> bool:
        """Check a WebSocket message. If this returns False, the message is answered."""
        text = frame.get("text")
        data = (frame.get("bytes") or b"") if text is None else text.encode(errors="replace")
        if not data.strip() or not _messages.could_be_json(data):
            return True
        messages: list[JsonObject] = []
        why = ""
        try:
            if self._limits:
                messages = _messages.parse_strictly(data)
                why = _messages.first_refusal(self._limits, messages)
            elif len(data) <= self._body.limit:
                messages = _messages.parse(data)
        except ValueError as error:
            why = f"{UNCHECKABLE}: {error}" if self._limits else ""
        self._report.add_frame(_messages.names(messages), NOT_ALLOWED if why else "")
        if why:
            await send({"type": "websocket.send", "text": json.dumps(_error(messages, why))})
        return not why


def _error(messages: list[JsonObject], why: str) -> dict[str, Any]:
    """A JSON-RPC error. It has an id only if it answers a single request."""
    id = messages[0].get("id") if len(messages) == 1 else None
    error = {"code": TOOL_CALL_NOT_ALLOWED, "message": why, "data": {"reason": NOT_ALLOWED}}
    return {"jsonrpc": "2.0", "id": id if isinstance(id, (str, int)) else None, "error": error}
