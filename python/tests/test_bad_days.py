"""What happens when an endpoint is slow, or set up in the wrong way. It is imitated."""

from __future__ import annotations

import socket
import threading
from typing import Any

import anyio
import httpx
import pytest

from chancery import Auth, Stopped, Unavailable, caller, protect
from chancery._evidence import evidence
from fake_endpoint import Endpoint, begin, line, say

URL = "https://ledger.example/v1"


def request(app: Any, path: str = "/", *, token: str = "a", **scope: Any) -> list[dict[str, Any]]:
    """What a protected app sends in answer to a request."""
    sent: list[dict[str, Any]] = []

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": b""}

    async def send(message: dict[str, Any]) -> None:
        sent.append(message)

    headers = [(b"authorization", f"Bearer {token}".encode())]
    whole = {"type": "http", "method": "GET", "path": path, "headers": headers, **scope}
    anyio.run(app, whole, receive, send)
    return sent


async def unreached(*_: Any) -> None:
    pytest.fail("a request reached the app")


def test_code_that_blocks_from_its_first_step_learns_of_a_revocation(endpoint: Endpoint) -> None:
    has_begun = threading.Event()
    is_revoked = threading.Event()

    def revoke(connection: socket.socket, path: str) -> None:
        begin(connection)
        has_begun.wait()
        line(connection, {"active": False, "reason": "AGENT_REVOKED"})
        is_revoked.set()
        connection.recv(1)

    async def app(*_: Any) -> None:
        caller().check()
        has_begun.set()
        is_revoked.wait()
        with pytest.raises(Stopped):
            caller().check()
        seen.append("stopped")

    seen: list[str] = []
    endpoint.answer = revoke
    request(protect(app, URL, socket=endpoint.path))
    assert seen == ["stopped"]


@pytest.mark.parametrize(
    ("status", "location", "came"),
    [
        (303, "/receipt", ["/pay", "/receipt"]),
        (302, "/receipt", ["/pay", "/receipt"]),
        (307, "https://login.example/", ["/pay", "/"]),
        # The same request is wanted elsewhere: nothing was done.
        (307, "/pay/", ["/pay", "/pay/", "/pay", "/pay/"]),
    ],
)
def test_what_may_have_been_done_before_a_redirect_is_not_done_again(
    endpoint: Endpoint, status: int, location: str, came: list[str]
) -> None:
    """A service pays, and the page to which it leads wants another login."""
    seen: list[str] = []

    async def service(scope: Any, receive: Any, send: Any) -> None:
        seen.append(scope["path"])
        is_first = scope["path"] == "/pay"
        headers = [(b"location", location.encode())] if is_first else []
        head = {"status": status if is_first else 401, "headers": headers}
        await send({"type": "http.response.start", **head})
        await send({"type": "http.response.body", "body": b""})

    async def pay() -> int:
        transport = httpx.ASGITransport(service)
        auth = Auth(URL, socket=endpoint.path)
        async with httpx.AsyncClient(
            auth=auth, transport=transport, follow_redirects=True
        ) as client:
            return (await client.post("https://ledger.example/pay", content=b"5 EUR")).status_code

    endpoint.answer = lambda connection, _: say(connection, 200, {"access_token": "a"})
    assert anyio.run(pay) == 401
    assert seen == came


@pytest.mark.parametrize("status", [422, 500, 501, 503])
def test_the_log_says_what_is_wrong_with_the_service(
    endpoint: Endpoint, caplog: pytest.LogCaptureFixture, status: int
) -> None:
    """Its callers learn that they may try again, and not what they cannot change."""
    why = "start the endpoint with the profile of a service, too"
    endpoint.answer = lambda connection, _: say(connection, status, {"error_description": why})
    start, body = request(protect(unreached, URL, socket=endpoint.path))
    assert start["status"] == 503
    assert why not in body["body"].decode()
    assert why in caplog.text


@pytest.mark.parametrize(
    ("raw_path", "signed"),
    [(b"/a%2Fb%20c", "/a%2Fb%20c"), (b"/a%2Fb%20c?d=e", "/a%2Fb%20c"), (None, "/a/b%20c")],
)
def test_a_proof_is_for_the_path_as_the_client_wrote_it(
    raw_path: bytes | None, signed: str
) -> None:
    headers = [(b"authorization", b"DPoP a"), (b"dpop", b"a.b.c")]
    scope = {"path": "/a/b c", "raw_path": raw_path, "headers": headers}
    assert evidence(scope, "https://ledger.example")["url"] == f"https://ledger.example{signed}"


def test_an_app_that_gets_no_token_itself_fails_by_itself(
    endpoint: Endpoint, caplog: pytest.LogCaptureFixture
) -> None:
    """Its caller's token was checked, and it may have answered already."""

    async def app(scope: Any, receive: Any, send: Any) -> None:
        raise Unavailable("no node answers")

    with pytest.raises(Unavailable):
        request(protect(app, URL, socket=endpoint.path))
    assert "cannot be checked" not in caplog.text


def test_nobody_is_told_of_an_issuer_that_is_not_known_yet(endpoint: Endpoint) -> None:
    """Clients keep what they are told for minutes."""
    endpoint.answer = lambda connection, _: say(connection, 200, {"issuer": None})
    app = protect(unreached, URL, socket=endpoint.path)
    start, _ = request(app, "/.well-known/oauth-protected-resource/v1")
    assert start["status"] == 503
