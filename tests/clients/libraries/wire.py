"""HTTP helpers: sends raw requests, creates DPoP proofs, and runs the echo service for clients."""

import base64
import hashlib
import json
import socket
import ssl
import time
import uuid
from http.client import HTTPResponse
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import cluster
import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from harness.processes import TIMEOUT
from harness.web import Handler
from jwt.algorithms import ECAlgorithm
from targets import ECHO

KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("bound", "other")}

# The methods of MCP and A2A that the suite calls.
RPC_PARAMETERS = {
    "initialize": {
        "protocolVersion": "2025-06-18",
        "capabilities": {},
        "clientInfo": {"name": "", "version": ""},
    },
    "tools/call": {"name": "pay"},
    "ListTasks": {},
    "SendMessage": {"message": {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "Read."}]}},
}


def write_key(path: str) -> None:
    formats = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    Path(path).touch(0o600)
    Path(path).write_bytes(KEYS["bound"].private_bytes(*formats))


def proof(method: str, url: str, token: str | None, key: str = "bound", age: int = 0) -> str:
    claims = {"htm": method, "htu": url, "iat": int(time.time()) - age, "jti": uuid.uuid4().hex}
    if token is not None:
        claims["ath"] = base64.urlsafe_b64encode(hashlib.sha256(token.encode()).digest()).decode().rstrip("=")
    header = {"typ": "dpop+jwt", "jwk": json.loads(ECAlgorithm.to_jwk(KEYS[key].public_key()))}
    return jwt.encode(claims, KEYS[key], "ES256", header)


def send(
    port: int, method: str, target: str, headers: list[str], body: str = "", host: str = "localhost"
) -> tuple[int, str]:
    """Sends one raw HTTP/1.1 request, and returns the response's status and body."""
    data = body.encode()
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}", "Connection: close", *headers]
    if data:
        lines += ["Content-Type: application/json", f"Content-Length: {len(data)}"]
        lines += ["Accept: application/json, text/event-stream", "A2A-Version: 1.0"]
    with socket.create_connection(("127.0.0.1", port), 2 * TIMEOUT) as connection:
        connection.sendall("\r\n".join([*lines, "", ""]).encode() + data)
        with HTTPResponse(connection, method=method) as response:
            response.begin()
            return response.status, response.read().decode()


def rpc(method: str) -> str:
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": RPC_PARAMETERS[method]})


def post_to_node(path: str, profile: str, body: bytes, kind: str) -> dict[str, Any]:
    """Posts `body` to each node in turn until one answers, and returns the JSON response.

    Authenticates with the certificate in `profile`. `kind` is the content type.
    """
    context = ssl.create_default_context(cafile=cluster.ROOT)
    context.load_cert_chain(f"{profile}/identity.pem", f"{profile}/identity.key")
    deadline = time.monotonic() + TIMEOUT
    while True:
        for address in cluster.NODES.values():
            request = Request(f"https://{address}:7411{path}", body, {"Content-Type": kind})
            try:
                with urlopen(request, timeout=TIMEOUT, context=context) as response:
                    return dict(json.load(response))
            except HTTPError as error:
                assert error.code >= 500 and time.monotonic() < deadline, error.read()
            except OSError as error:
                assert time.monotonic() < deadline, error


# The authorization scheme and the token of each request that a client has sent, by path.
received: dict[str, list[tuple[str, str]]] = {}


class Echo(Handler):
    """The service that clients call. It accepts a valid token whose audience is the URL's directory.

    Under `/stopped/`, it answers a valid token with 403 `stopped`, as if the caller were suspended.
    """

    def respond(self) -> None:
        self.read_body()
        scheme, _, token = self.headers.get("Authorization", "").partition(" ")
        received.setdefault(self.path, []).append((scheme, token))
        url = ECHO + self.path
        question = {
            "resource": url.rpartition("/")[0],
            "token": token,
            "scope": "read",
            "method": self.command,
        }
        if scheme == "DPoP":
            question |= {"dpop": self.headers.get("DPoP", ""), "url": url}
        body = json.dumps(question).encode()
        status = post_to_node("/v1/verify", "profiles/echo", body, "application/json")["status"]
        if status == 200 and "/stopped/" in self.path:
            self.send_json({"error": "stopped"}, 403)
        else:
            self.send(status, {})
