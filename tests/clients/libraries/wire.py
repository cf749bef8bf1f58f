"""HTTP helpers: sends raw requests, creates DPoP proofs, and runs the echo service for clients."""

import hashlib
import json
import socket
import ssl
import subprocess
import time
import uuid
from collections.abc import Callable
from http.client import HTTPMessage, HTTPResponse
from pathlib import Path
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import cluster
import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from harness.processes import TIMEOUT
from harness.web import Handler
from jwt.utils import base64url_encode
from targets import ECHO

KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("bound", "other")}
ED25519_KEY = ed25519.Ed25519PrivateKey.generate()
FORM = "application/x-www-form-urlencoded"

# The methods of MCP and A2A that the suite calls.
RPC_PARAMETERS: dict[str, dict[str, object]] = {
    "initialize": {
        "protocolVersion": "2025-06-18",
        "capabilities": {},
        "clientInfo": {"name": "", "version": ""},
    },
    "tools/call": {"name": "pay"},
    "SendMessage": {
        "message": {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "Read."}]},
        "configuration": {"returnImmediately": True},
    },
}


def write_key(path: str) -> None:
    formats = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    Path(path).touch(0o600)
    Path(path).write_bytes(KEYS["bound"].private_bytes(*formats))


def proof(
    method: str,
    url: str,
    token: str | None,
    key: str = "bound",
    age: float = 0,
    header: dict[str, Any] | None = None,
    nonce: str = "",
) -> str:
    """Signs a DPoP proof. If `header` names an algorithm other than ES256, the key is `ED25519_KEY`."""
    claims = {"htm": method, "htu": url, "iat": int(time.time()) - age, "jti": uuid.uuid4().hex}
    if token is not None:
        claims["ath"] = base64url_encode(hashlib.sha256(token.encode()).digest()).decode()
    if nonce:
        claims["nonce"] = nonce
    header = {"typ": "dpop+jwt", "alg": "ES256"} | (header or {})
    name, private = ("ES256", KEYS[key]) if header["alg"] == "ES256" else ("EdDSA", ED25519_KEY)
    algorithm = jwt.get_algorithm_by_name(name)
    header["jwk"] = algorithm.to_jwk(private.public_key(), as_dict=True)
    signed = b".".join(base64url_encode(json.dumps(it).encode()) for it in (header, claims))
    return (signed + b"." + base64url_encode(algorithm.sign(signed, private))).decode()


class Response(NamedTuple):
    status: int
    body: str
    headers: HTTPMessage


class ReuseStats(NamedTuple):
    process: int
    hits: int
    misses: int


def reuse_stats(response: Response) -> ReuseStats:
    return ReuseStats(*map(int, response.headers["Reuse-Stats"].split()))


def send(
    port: int, method: str, target: str, headers: list[str], body: str = "", host: str = "localhost"
) -> Response:
    """Sends one raw HTTP/1.1 request."""
    data = body.encode()
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}", "Connection: close", *headers]
    if data:
        lines += ["Content-Type: application/json", f"Content-Length: {len(data)}"]
        lines += ["Accept: application/json, text/event-stream", "A2A-Version: 1.0"]
    with socket.create_connection(("127.0.0.1", port), 2 * TIMEOUT) as connection:
        connection.sendall("\r\n".join([*lines, "", ""]).encode() + data)
        with HTTPResponse(connection, method=method) as response:
            response.begin()
            return Response(response.status, response.read().decode(), response.headers)


def rpc(method: str, parameters: dict[str, object] | None = None) -> str:
    parameters = RPC_PARAMETERS.get(method, {}) | (parameters or {})
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters})


def post_to_node(
    path: str, profile: str, body: bytes, kind: str, prove: Callable[[str], str] | None = None
) -> dict[str, Any]:
    """Posts `body` to each node in turn until one answers, and returns the JSON response.

    Authenticates with the certificate in `profile`. `kind` is the content type. `prove` returns a DPoP proof
    with the given nonce.
    """
    context = ssl.create_default_context(cafile=cluster.ROOT)
    context.load_cert_chain(f"{profile}/identity.pem", f"{profile}/identity.key")
    deadline, nonce = time.monotonic() + TIMEOUT, ""
    while True:
        for address in cluster.NODES.values():
            request = Request(f"https://{address}:7411{path}", body, {"Content-Type": kind})
            if prove:
                request.add_header("DPoP", prove(nonce))
            try:
                with urlopen(request, timeout=TIMEOUT, context=context) as response:
                    return dict(json.load(response))
            except HTTPError as error:
                refusal, nonce = error.read(), error.headers.get("DPoP-Nonce", nonce)
                is_temporary = error.code >= 500 or b"use_dpop_nonce" in refusal
                assert is_temporary and time.monotonic() < deadline, refusal
            except OSError as error:
                assert time.monotonic() < deadline, error


def mint(profile: str, form: dict[str, str], header: dict[str, Any] | None = None) -> str:
    """Gets a token from the token endpoint. With a proof's `header`, the token is bound to its key."""

    def prove(nonce: str) -> str:
        return proof("POST", f"{cluster.ISSUER}/oauth/token", None, header=header, nonce=nonce)

    body = urlencode(form | {"grant_type": "client_credentials"}).encode()
    return str(post_to_node("/oauth/token", profile, body, FORM, prove if header else None)["access_token"])


def mint_svid(profile: str, audience: str) -> str:
    """Gets a JWT-SVID, which only gRPC offers."""
    # A MintRequest with `limited_audience` (field 11) and `svid` (12), behind gRPC's length prefix.
    message = bytes([11 << 3 | 2, len(audience), *audience.encode(), 12 << 3, 1])
    identity = f"--cert {profile}/identity.pem --key {profile}/identity.key"
    curl = f"curl -sSf --http2 --cacert {cluster.ROOT} {identity}"
    call = f"-H content-type:application/grpc --data-binary @- {cluster.ISSUER}/chancery.v1.TokenService/Mint"
    answer = subprocess.check_output(f"{curl} {call}".split(), input=len(message).to_bytes(5) + message)
    # The token is the response's first field, and its length takes two bytes.
    assert answer[5:6] == b"\n", answer
    return answer[8 : 8 + (answer[6] & 127 | answer[7] << 7)].decode()


class Received(NamedTuple):
    scheme: str
    token: str
    body: bytes


# The requests that clients have sent, by path.
received: dict[str, list[Received]] = {}


class Echo(Handler):
    """The service that clients call. It accepts a valid token whose audience is the URL's directory.

    Under `/stopped/`, it answers a valid token with 403 `stopped`, as if the caller were suspended. Under
    `/refused/`, it answers the first request with 401.
    """

    def respond(self) -> None:
        scheme, _, token = self.headers.get("Authorization", "").partition(" ")
        received.setdefault(self.path, []).append(Received(scheme, token, self.read_body()))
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
        elif "/refused/" in self.path and len(received[self.path]) == 1:
            self.send(401, {"WWW-Authenticate": f'{scheme} error="invalid_token"'})
        else:
            self.send(status, {})
