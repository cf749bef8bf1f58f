"""The HTTP/1.1 server under every mock."""

import contextlib
import json
import ssl
import threading
from collections.abc import Iterable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness.certificates import CERTIFICATE, KEY


class Handler(BaseHTTPRequestHandler):
    """Calls `respond` for a request with any method."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self) -> None:
        raise NotImplementedError

    def do_GET(self) -> None:
        self.respond()

    do_DELETE = do_HEAD = do_OPTIONS = do_PATCH = do_POST = do_PUT = do_GET

    def log_message(self, format: str, *args: object) -> None:
        pass

    def handle(self) -> None:
        # A client may disconnect at any point.
        with contextlib.suppress(OSError):
            super().handle()

    def read_body(self) -> bytes:
        chunks = [self.rfile.read(int(self.headers.get("Content-Length", 0)))]
        while "Transfer-Encoding" in self.headers:
            if not (line := self.rfile.readline()):
                raise ConnectionAbortedError
            size = int(line, 16)
            chunks.append(self.rfile.read(size + 2)[:-2])
            if not size:
                break
        return b"".join(chunks)

    def send_head(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def send(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        self.send_head(status, headers | {"Content-Length": str(len(body))})
        if self.command != "HEAD":
            self.wfile.write(body)

    def send_json(self, value: object, status: int = 200, **headers: str) -> None:
        self.send(status, {"Content-Type": "application/json", **headers}, json.dumps(value).encode() + b"\n")

    def send_events(self, events: Iterable[str]) -> None:
        """Sends each server-sent event as soon as the iterator yields it."""
        self.send_head(200, {"Content-Type": "text/event-stream", "Transfer-Encoding": "chunked"})
        for event in events:
            data = f"{event}\n\n".encode()
            self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
        self.wfile.write(b"0\r\n\r\n")


class Server(ThreadingHTTPServer):
    """Serves in the background. With TLS, it uses what `create_certificates` wrote."""

    request_queue_size = 128

    def __init__(
        self, handler: type[Handler], port: int = 0, *, address: str = "127.0.0.1", has_tls: bool = True
    ) -> None:
        super().__init__((address, port), handler)
        if has_tls:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(CERTIFICATE, KEY)
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, daemon=True).start()
