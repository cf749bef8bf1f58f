"""Reads a request's body ahead of the app, and then replays it."""

from __future__ import annotations

from collections.abc import Callable

from ._asgi import Message, Receive, Scope


class TooLong(Exception):
    """The body is longer than the limit."""


class Disconnected(Exception):
    """The client left before its body was complete."""


class Body:
    """The body of a request. A WebSocket handshake has an empty one."""

    def __init__(self, scope: Scope, receive: Receive, limit: int) -> None:
        self.limit = limit
        self._receive = receive
        self._read = bytearray()
        self._is_complete = scope["type"] != "http"
        self._needs_replay = False

    async def read(self) -> bytes:
        """The whole body. Raises `TooLong` or `Disconnected`."""
        while await self._more():
            pass
        if len(self._read) > self.limit:
            raise TooLong
        return bytes(self._read)

    async def peek(self, is_enough: Callable[[bytes], object]) -> bytes:
        """The start of the body, up to the first part that `is_enough`, or to the limit."""
        seen = 0
        while not is_enough(bytes(self._read[seen:])):
            seen = len(self._read)
            if not await self._more():
                break
        return bytes(self._read)

    async def receive(self) -> Message:
        """The app's `receive`."""
        if not self._needs_replay:
            return await self._receive()
        body, self._read, self._needs_replay = bytes(self._read), bytearray(), False
        return {"type": "http.request", "body": body, "more_body": not self._is_complete}

    async def _more(self) -> bool:
        if self._is_complete or len(self._read) > self.limit:
            return False
        message = await self._receive()
        if message["type"] != "http.request":
            raise Disconnected
        self._read += message.get("body", b"")
        self._is_complete = not message.get("more_body")
        self._needs_replay = True
        return True
