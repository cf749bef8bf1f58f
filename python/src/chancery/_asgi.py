"""ASGI types, and the responses to requests that are rejected before they reach the app."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any

from ._refusals import Refused

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
ASGIApp = Callable[[Scope, Receive, Send], Awaitable[None]]
Headers = Iterable[tuple[bytes, bytes]]


class Refusal:
    """Rejects an HTTP request or a WebSocket handshake."""

    def __init__(
        self,
        scope: Scope,
        receive: Receive,
        send: Send,
        metadata_url: str,
        cors: Callable[[ASGIApp], ASGIApp] | None,
    ) -> None:
        self._cors = cors
        self.has_handshake = False
        """Whether the app has already received the opening message of a WebSocket."""
        self._scope = scope
        self._receive = receive
        self.send = send
        self._metadata_url = metadata_url

    async def __call__(self, refusal: Refused) -> None:
        refusal._complete_challenge(self._scope["headers"], self._metadata_url)
        await self._respond(refusal.status, refusal.headers, refusal.body)

    async def answer(
        self, status: int, body: dict[str, Any], headers: dict[str, str] | None = None
    ) -> None:
        all_headers = {"content-type": "application/json"} | (headers or {})
        await self._respond(status, all_headers, json.dumps(body).encode())

    async def _respond(self, status: int, headers: dict[str, str], text: bytes) -> None:
        kind = "http"
        if self._scope["type"] == "websocket":
            if not self.has_handshake:
                await self._receive()
            if "websocket.http.response" not in self._scope.get("extensions", {}):
                # Before the connection is accepted, this is a 403.
                await self.send({"type": "websocket.close", "code": 1008})
                return
            kind = "websocket.http"
        all_headers = [(k.encode(), v.encode("latin-1", "replace")) for k, v in headers.items()]
        all_headers.append((b"content-length", str(len(text)).encode()))

        async def respond(scope: Scope, receive: Receive, send: Send) -> None:
            await send({"type": f"{kind}.response.start", "status": status, "headers": all_headers})
            await send({"type": f"{kind}.response.body", "body": text})

        app = self._cors(respond) if self._cors else respond
        await app(self._scope, self._receive, self.send)
