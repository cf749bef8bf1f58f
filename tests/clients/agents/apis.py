"""One loopback TLS server that stands in for the model providers, GitHub and a remote MCP server."""

import base64
import contextlib
import hashlib
import itertools
import json
import ssl
import struct
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import mcp_servers
import models
from models import Json, Reply, Turn

SECRET = "made-up-secret-0123456789"
HOSTS = [
    "acme.openai.azure.com",
    "api.anthropic.com",
    "api.github.com",
    "api.openai.com",
    "bedrock-runtime.us-east-1.amazonaws.com",
    "generativelanguage.googleapis.com",
    "mcp.example.com",
    "openrouter.ai",
]
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


@dataclass
class Traffic:
    """What the server has received during one run of an agent."""

    # Whether the responses for the task stall until the connection is closed.
    stalls: bool = False
    is_stalled: bool = False
    # The path or JSON-RPC method of each request that had the secret.
    calls: list[str] = field(default_factory=list)
    turns: dict[str, Turn] = field(default_factory=dict)


class Apis(ThreadingHTTPServer):
    """The running server. Its CA certificate is `ca.pem` in the working directory."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.traffic = Traffic()
        new = "openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        for options in (
            "-subj /CN=ca -keyout ca.key -out ca.pem",
            "-subj /CN=apis -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key "
            "-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:" + ",DNS:".join(HOSTS),
        ):
            subprocess.run(f"{new} {options}".split(), check=True, capture_output=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain("cert.pem", "key.pem")
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Apis

    def log_message(self, format: str, *args: object) -> None:
        pass

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            super().handle()

    def serve(self) -> None:
        self.traffic = self.server.traffic
        body, path = self.read_body(), self.path.partition("?")[0]
        if SECRET not in str(self.headers):
            self.send_json({"error": {"message": "wrong key"}}, 401)
            return
        self.traffic.calls.append(body.get("method", path))
        if self.headers["Upgrade"]:
            self.serve_websocket()
        elif path == "/mcp" and "id" in body:
            self.send_json(mcp_servers.respond(body, "find_docs", lambda: "2 pages found"))
        elif path == "/mcp":
            self.send_head(202 if body else 405, {"Content-Length": "0"})
        elif path.startswith("/repos/"):
            self.send_json([{"number": 1, "title": "The build is slow"}])
        elif path.endswith("/chat/completions"):
            self.send_reply(models.chat(self.turn(body), body, self.headers["Host"] == "openrouter.ai"))
        elif path.endswith("/responses"):
            self.send_reply(models.openai_response(self.turn(body), body.get("stream", False)))
        elif path == "/v1/messages":
            self.send_reply(models.anthropic(self.turn(body), body))
        elif path.endswith((":generateContent", ":streamGenerateContent")):
            self.send_reply(models.gemini(self.turn(body), ":stream" in path))
        elif path.endswith("/converse"):
            self.send_reply(models.bedrock(self.turn(body)))
        else:
            self.send_json({"error": {"message": f"no such path: {path}"}}, 404)

    do_GET = do_POST = do_DELETE = serve

    def read_body(self) -> Json:
        data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers["Transfer-Encoding"]:
            while size := int(self.rfile.readline(), 16):
                data += self.rfile.read(size + 2)[:size]
            self.rfile.readline()
        return dict(json.loads(data or b"{}"))

    def turn(self, request: Json) -> Turn:
        turn = Turn(request, self.traffic.turns.get(request.get("previous_response_id", "")))
        self.traffic.turns["resp_" + turn.id] = turn
        self.stalls = self.traffic.stalls and not turn.is_for_title
        return turn

    def stall_if_asked(self) -> None:
        if self.stalls:
            self.traffic.is_stalled = True
            self.rfile.read()
            raise ConnectionAbortedError

    def send_head(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def send_json(self, body: object, status: int = 200) -> None:
        data = json.dumps(body).encode()
        self.send_head(status, {"Content-Type": "application/json", "Content-Length": str(len(data))})
        self.wfile.write(data)

    def send_reply(self, reply: Reply) -> None:
        if isinstance(reply, dict):
            self.stall_if_asked()
            self.send_json(reply)
            return
        self.send_head(200, {"Content-Type": "text/event-stream", "Transfer-Encoding": "chunked"})
        for event in reply:
            name = f"event: {event['type']}\n" if isinstance(event, dict) and "type" in event else ""
            data = f"{name}data: {event if isinstance(event, str) else json.dumps(event)}\n\n".encode()
            self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
            self.stall_if_asked()
        self.wfile.write(b"0\r\n\r\n")

    def serve_websocket(self) -> None:
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode()).digest()
        accept = base64.b64encode(digest).decode()
        self.send_head(101, {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Accept": accept})
        self.close_connection = True
        for message in self.read_messages():
            turn = self.turn(json.loads(message))
            for event in models.openai_response(turn, stream=True):
                data = json.dumps(event).encode().ljust(126)
                self.wfile.write(struct.pack(">BBH", 0x81, 126, len(data)) + data)
                if turn.output:
                    self.stall_if_asked()

    def read_messages(self) -> Iterator[bytes]:
        """A WebSocket's data messages, up to its close frame (RFC 6455 §5.2)."""
        final, control, close = 0x80, 0x08, 0x88
        message = b""
        while len(head := self.rfile.read(2)) == 2 and head[0] != close:
            size = head[1] & 127
            if size >= 126:
                size = int.from_bytes(self.rfile.read(2 if size == 126 else 8), "big")
            mask = self.rfile.read(4)
            data = bytes(byte ^ key for byte, key in zip(self.rfile.read(size), itertools.cycle(mask)))
            if not head[0] & control:
                message += data
                if head[0] & final:
                    yield message
                    message = b""
