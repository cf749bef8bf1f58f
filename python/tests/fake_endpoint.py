"""A fake workload agent, for behavior that a real one cannot produce on demand."""

from __future__ import annotations

import json
import re
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

Answer = Callable[[socket.socket, str], None]


class Endpoint:
    """Answers each connection by a function, which gets the path and the connection."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.answer: Answer = accept_token
        self.reports_status = 204
        self.reports: list[dict[str, Any]] = []
        """The bodies of the requests to `/calls`."""
        self.throttle_status = 204
        self.counts: list[int] = []
        """The `count` of each request to `/throttle`."""
        self.requests: list[str] = []
        """All other requests."""
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._talk, args=(connection,), daemon=True).start()

    def _talk(self, connection: socket.socket) -> None:
        # The service may hang up at any time.
        with connection, suppress(OSError):
            request = read_request(connection)
            path = request.split(" ")[1]
            if path == "/calls":
                self.reports.append(json.loads(request.partition("\r\n\r\n")[2]))
                head = f"HTTP/1.1 {self.reports_status} -\r\ncontent-length: 0\r\n\r\n"
                connection.sendall(head.encode())
            elif path == "/lease":
                say(connection, 404, {})  # The service then uses `/verify`.
            elif path == "/throttle":
                self.counts.append(json.loads(request.partition("\r\n\r\n")[2])["count"])
                head = f"HTTP/1.1 {self.throttle_status} -\r\nretry-after: 7\r\n"
                connection.sendall(f"{head}content-length: 0\r\n\r\n".encode())
            else:
                self.requests.append(request)
                self.answer(connection, path)

    def calls(self) -> list[dict[str, Any]]:
        batches = list(self.reports)
        return [call for batch in batches for token in batch["tokens"] for call in token["calls"]]

    def end(self) -> None:
        self._listener.close()


def read_request(connection: socket.socket) -> str:
    request = b""
    while part := connection.recv(65536):
        request += part
        length = re.search(rb"content-length: (\d+)", request)
        if length and len(request.partition(b"\r\n\r\n")[2]) >= int(length[1]):
            return request.decode()
    raise ConnectionError


def say(connection: socket.socket, status: int, body: dict[str, Any], headers: str = "") -> None:
    text = json.dumps(body)
    head = f"HTTP/1.1 {status} -\r\ncontent-type: application/json\r\n{headers}"
    connection.sendall(f"{head}content-length: {len(text)}\r\n\r\n{text}".encode())


def accept_token(connection: socket.socket, path: str) -> None:
    """Reports the token as valid, and keeps the connection open until the service closes it."""
    begin(connection)
    connection.recv(1)


def begin(connection: socket.socket, **claims: Any) -> None:
    connection.sendall(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
    line(connection, {"active": True, "sub": "spiffe://dev.internal/billing", **claims})


def line(connection: socket.socket, said: dict[str, Any]) -> None:
    text = json.dumps(said) + "\n"
    connection.sendall(f"{len(text):x}\r\n{text}\r\n".encode())
