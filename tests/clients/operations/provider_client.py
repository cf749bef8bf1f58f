"""The agent of provider_operations.py. Each line of its input names a function, and has the arguments."""

import gzip
import json
import os
import ssl
import subprocess
import sys
import traceback
from functools import cache
from typing import Any

import urllib3
from websockets.sync.client import ClientConnection, connect

Client = Any
PASSED = "passed"
HEADERS = {"Content-Type": "application/json"}


@cache
def pool() -> urllib3.ProxyManager:
    """Unless it gets socket options, urllib3 delays each body that it sends through a proxy."""
    proxy = urllib3.util.parse_url(os.environ["HTTPS_PROXY"])
    return urllib3.ProxyManager(
        proxy.url,
        proxy_headers=urllib3.make_headers(proxy_basic_auth=proxy.auth),
        socket_options=urllib3.connection.HTTPConnection.default_socket_options,
        retries=False,
        timeout=30,
    )


@cache
def socket(url: str) -> ClientConnection:
    return connect(url, ping_interval=None).__enter__()


def send(url: str, body: object, form: str = "") -> str:
    """Returns `PASSED` or the refusal. A WebSocket stays open."""
    text = json.dumps(body)
    data, pieces = text.encode(), [text[n : n + 7] for n in range(0, len(text), 7)] if form else []
    if url.startswith("wss:"):
        socket(url).send({"": text, "binary": data, "fragmented": pieces}[form])
        reply = str(socket(url).recv(30))
        return reply if json.loads(reply)["type"] == "error" else PASSED
    headers = HEADERS | ({"Content-Encoding": form} if form == "gzip" else {})
    content = gzip.compress(data) if form == "gzip" else map(str.encode, pieces) if form else data
    response = pool().request("POST", url, body=content, headers=headers)
    return PASSED if response.status == 200 else response.data.decode()


def count_session_tickets(url: str, connections: int) -> int:
    """Opens and closes WebSockets, and returns how many of them got a TLS session ticket."""
    count = 0
    for _ in range(connections):
        with connect(url) as opened:
            assert isinstance(opened.socket, ssl.SSLSocket) and opened.socket.session
            count += opened.socket.session.has_ticket
    return count


def send_all(calls: list[tuple[str, object]]) -> list[str]:
    return [send(*it) for it in calls]


@cache
def client(name: str) -> Client:
    """An SDK's client. Imports are slow, so each waits until it is needed."""
    if name == "bedrock":
        return __import__("boto3").client("bedrock-runtime")
    if name == "gemini":
        return __import__("google.genai").genai.Client()
    if name == "anthropic":
        return __import__(name).Anthropic(max_retries=0)
    return __import__(name).OpenAI(max_retries=0)


def sdk(method: str, arguments: dict[str, Any]) -> str:
    name, *path = method.split(".")
    target = client(name)
    for attribute in path:
        target = getattr(target, attribute)
    try:
        target(**arguments)
    except Exception as error:
        return str(error)
    return PASSED


@cache
def sdk_socket(api: str) -> Client:
    return getattr(client("openai"), api).connect(**{"model": "small"} if api == "realtime" else {}).enter()


def sdk_event(api: str, event: object) -> str:
    sdk_socket(api).send(event)
    reply = sdk_socket(api).recv()
    return str(reply.error.message) if reply.type == "error" else PASSED


def upload(size: int) -> str:
    return sdk("openai.files.create", {"file": ("a.jsonl", b"a" * size), "purpose": "user_data"})


def use_delegated(token: str) -> str:
    """Exchanges a token, and sends the result with later requests."""
    curl = ["curl", "-sS", "--unix-socket", os.environ["CHANCERY_SOCKET"], "http://localhost/token"]
    answer = subprocess.check_output([*curl, "--data-urlencode", f"subject_token={token}"])
    HEADERS["Chancery-Token"] = json.loads(answer)["access_token"]
    return PASSED


if __name__ == "__main__":
    try:
        for line in sys.stdin:
            function, *arguments = json.loads(line)
            print(json.dumps(globals()[function](*arguments)), flush=True)
    except Exception:
        traceback.print_exc()
    # Open WebSockets have threads that would delay the exit.
    os._exit(0)
