"""One loopback TLS server that stands in for the model providers, GitHub and a remote MCP server."""

import base64
import hashlib
import itertools
import json
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from harness import SECRET, gitea, github, mcp_server, models
from harness.certificates import create_certificates
from harness.models import Json, Reply, Turn
from harness.web import Handler, Server

HOSTS = [
    "acme.openai.azure.com",
    "api.anthropic.com",
    "api.openai.com",
    "bedrock-runtime.us-east-1.amazonaws.com",
    "generativelanguage.googleapis.com",
    "mcp.example.com",
    "openrouter.ai",
    *github.HOSTS,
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


class ApiHandler(Handler):
    server: Apis

    def respond(self) -> None:
        self.traffic = self.server.traffic
        data, path = self.read_body(), self.path.partition("?")[0]
        body = json_object(data)
        has_secret = any(secret in str(self.headers) for secret in self.server.secrets)
        if has_secret:
            self.traffic.calls.append(body.get("method", path))
        if self.headers["Host"] in github.HOSTS:
            self.server.github.respond(self, data)
        elif not has_secret:
            self.send_json({"error": {"message": "wrong key"}}, 401)
        elif self.headers["Upgrade"]:
            self.serve_websocket()
        elif path == "/mcp" and "id" in body:
            self.send_json(mcp_server.respond(body, "find_docs", lambda: "2 pages found"))
        elif path == "/mcp":
            self.send(202 if body else 405, {})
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
            self.respond_to_other_path()

    def respond_to_other_path(self) -> None:
        self.send_json({"error": {"message": f"no such path: {self.path}"}}, 404)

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

    def send_reply(self, reply: Reply) -> None:
        if isinstance(reply, dict):
            self.stall_if_asked()
            self.send_json(reply)
        else:
            self.send_events(self.format_events(reply))

    def format_events(self, events: list[Json | str]) -> Iterator[str]:
        for event in events:
            name = f"event: {event['type']}\n" if isinstance(event, dict) and "type" in event else ""
            yield f"{name}data: {event if isinstance(event, str) else json.dumps(event)}"
            self.stall_if_asked()

    def accept_websocket(self) -> None:
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode()).digest()
        accept = base64.b64encode(digest).decode()
        self.send_head(101, {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Accept": accept})
        self.close_connection = True

    def serve_websocket(self) -> None:
        self.accept_websocket()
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


def json_object(data: bytes) -> Json:
    """The members of a body, or none if it is not a JSON object."""
    try:
        value = json.loads(data)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


class Apis(Server):
    """The running server. A request must have one of the secrets."""

    def __init__(
        self,
        handler: type[ApiHandler] = ApiHandler,
        port: int = 0,
        *,
        address: str = "127.0.0.1",
        secrets: Sequence[str] = (SECRET,),
    ) -> None:
        self.secrets, self.traffic, self.github = secrets, Traffic(), github.GitHub(secrets)
        super().__init__(handler, port, address=address)

    def routes(self, hosts: Sequence[str] = HOSTS) -> str:
        """The options with which a gateway connects to this server instead of the hosts."""
        return " ".join(f"--connect-to {host}:443=127.0.0.1:{self.server_port}" for host in hosts)


def start_apis() -> Apis:
    """Starts the server under a new certificate authority."""
    create_certificates([*HOSTS, gitea.HOST])
    return Apis()
