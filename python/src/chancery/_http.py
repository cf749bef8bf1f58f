"""Encodes one HTTP request and parses its response, without I/O."""

from __future__ import annotations

import json
import time
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode

import h11

MAX_ANSWER = 1 << 20
CHECKS_TOOLS = ("chancery-checks", "tools")
"""The header that says that this process checks tool limits. Without it, they refuse a token."""
DEFERRED = ("chancery-report", "deferred")
"""The header that says that this process reports the call if it is accepted."""


def time_left(deadline: float) -> float:
    """A socket's timeout, so that a response that trickles in still ends at `deadline`."""
    if (left := deadline - time.monotonic()) <= 0:
        raise TimeoutError("timed out")
    return left


@dataclass(frozen=True, repr=False)
class Request:
    """A request to a workload agent or node. It may hold a token, so it is never printed."""

    method: str
    target: str
    content_type: str = ""
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()

    @classmethod
    def form(cls, target: str, fields: list[tuple[str, str]], *headers: tuple[str, str]) -> Request:
        body = urlencode(fields).encode()
        return cls("POST", target, "application/x-www-form-urlencoded", body, headers)

    @classmethod
    def json(cls, target: str, value: dict[str, Any], *headers: tuple[str, str]) -> Request:
        return cls("POST", target, "application/json", json.dumps(value).encode(), headers)


@dataclass(repr=False)
class Answer:
    """A response from the workload agent or a node."""

    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""

    @classmethod
    def unavailable(cls, why: Exception) -> Answer:
        return cls(503, {}, json.dumps({"error_description": str(why)}).encode())

    def json(self) -> dict[str, Any]:
        """The body as a JSON object; empty if it is not one."""
        try:
            value = json.loads(self.body.decode())
        except ValueError:
            return {}
        return value if isinstance(value, dict) else {}


class Exchange:
    """One HTTP exchange: provides the bytes to send, and parses the bytes received."""

    def __init__(self, request: Request) -> None:
        self._http = h11.Connection(h11.CLIENT)
        headers = [("host", "localhost"), ("content-length", str(len(request.body)))]
        headers += request.headers
        if request.content_type:
            headers.append(("content-type", request.content_type))
        head = h11.Request(method=request.method, target=request.target, headers=headers)
        events = (head, h11.Data(request.body), h11.EndOfMessage())
        self.to_send = b"".join(self._http.send(event) or b"" for event in events)
        self.answer = Answer()
        self.is_complete = False

    def receive(self, data: bytes) -> None:
        """Parse received bytes. Empty `data` means that the peer closed the connection."""
        try:
            self._http.receive_data(data)
            while not self.is_complete:
                event = self._http.next_event()
                if isinstance(event, h11.Response):
                    self.answer.status = event.status_code
                    self.answer.headers = {
                        name.decode("latin-1"): value.decode("latin-1")
                        for name, value in event.headers
                    }
                elif isinstance(event, h11.Data):
                    self.answer.body += event.data
                    if len(self.answer.body) > MAX_ANSWER:
                        raise ConnectionError("its response is larger than 1 MiB")
                elif isinstance(event, h11.EndOfMessage):
                    self.is_complete = True
                elif isinstance(event, h11.ConnectionClosed):
                    raise ConnectionError("it closed the connection")
                else:
                    return
        except h11.RemoteProtocolError as error:
            raise ConnectionError(f"its response is truncated or is not HTTP ({error})") from None

    def take_line(self) -> bytes | None:
        """The next whole line of the body, if it is there."""
        line, end, rest = self.answer.body.partition(b"\n")
        if not end:
            return None
        self.answer.body = rest
        return line
