"""How `Auth` adds tokens to requests, renews them and reports failures."""

from __future__ import annotations

import asyncio
import multiprocessing
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anyio
import httpx
import pytest

from authority import Agent
from chancery import Auth, ChanceryError, Stopped, TokenRefused, Unavailable
from shop import Shop


def test_requests_keep_succeeding_as_tokens_expire(shop: Shop, agent: Agent) -> None:
    seen: set[str] = set()
    with httpx.Client(auth=Auth(shop.url), timeout=60) as client:
        while len(seen) < 4:
            answer = client.get(f"{shop.origin}/read")
            assert answer.status_code == 200, answer.text
            seen.add(answer.json()["jti"])


def test_event_loops_and_threads_share_an_auth(shop: Shop, agent: Agent) -> None:
    auth = Auth(shop.url)

    async def read() -> int:
        async with httpx.AsyncClient(auth=auth, timeout=60) as client:
            return (await client.get(f"{shop.origin}/read")).status_code

    def run(_: int) -> int:
        return asyncio.run(read())

    assert anyio.run(read) == 200
    with ThreadPoolExecutor(4) as threads:
        assert set(threads.map(run, range(8))) == {200}


def _read_in_worker(auth: Auth, address: str) -> int:
    return httpx.get(address, auth=auth, timeout=60).status_code


def test_forked_workers_use_the_parents_auth(shop: Shop, agent: Agent) -> None:
    auth = Auth(shop.url)
    auth.token()
    with multiprocessing.get_context("fork").Pool(2) as workers:
        asked = [(auth, f"{shop.origin}/read")] * 4
        assert workers.starmap(_read_in_worker, asked) == [200] * 4


def test_a_refused_request_is_sent_again_with_another_token(shop: Shop, agent: Agent) -> None:
    """A large body is resent in full. A consumed stream is not resent."""
    came: list[tuple[str, int]] = []

    class Service(httpx.BaseTransport):
        def handle_request(self, request: httpx.Request) -> httpx.Response:
            size = sum(map(len, request.stream))  # type: ignore[arg-type]
            came.append((request.headers["authorization"], size))
            return httpx.Response(401 if len(came) == 1 else 200)

    with httpx.Client(auth=Auth(shop.url), transport=Service()) as client:
        assert client.post(shop.url, content=b"x" * 5_000_000).status_code == 200
        (first, size), (second, size_again) = came
        assert first != second
        assert size == size_again == 5_000_000

        came.clear()

        def parts() -> Iterator[bytes]:
            yield b"once"

        assert client.post(shop.url, content=parts()).status_code == 401
        assert len(came) == 1


def test_a_large_body_reaches_the_service(shop: Shop, agent: Agent) -> None:
    answer = httpx.post(
        f"{shop.origin}/read", content=b"x" * 20_000_000, auth=Auth(shop.url), timeout=60
    )
    assert answer.json()["size"] == 20_000_000


def test_a_suspended_agent_gets_an_error_that_names_the_suspension(
    shop: Shop, agent: Agent
) -> None:
    # Wait until the workload agent has its identity, which it cannot get once suspended.
    assert Auth(shop.url, ["shop:read"]).token()
    agent.suspend()
    with pytest.raises(Stopped) as refused:
        httpx.get(f"{shop.origin}/read", auth=Auth(shop.url), timeout=60)
    assert isinstance(refused.value, TokenRefused)
    assert (refused.value.code, refused.value.reason) == ("access_denied", "AGENT_SUSPENDED")
    assert "suspended" in str(refused.value)


def test_the_error_names_the_scope_that_lacks_a_grant(shop: Shop, agent: Agent) -> None:
    with pytest.raises(TokenRefused, match="shop:burn") as refused:
        Auth(shop.url, ["tools:call", "shop:burn"]).token()
    assert not isinstance(refused.value, Stopped)


def test_a_client_waits_for_a_restarting_workload_agent(shop: Shop, agent: Agent) -> None:
    auth = Auth(shop.url)
    agent.endpoint.end()
    with ThreadPoolExecutor() as threads:
        token = threads.submit(auth.token)
        agent.endpoint.start()
        assert token.result()


def test_a_missing_workload_agent_gives_an_error_with_instructions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CHANCERY_SOCKET", str(tmp_path / "none/workload.sock"))
    with pytest.raises(Unavailable, match="chancery agent run NAME -- COMMAND"):
        Auth("https://shop.example/mcp").token()


def test_a_token_is_never_sent_to_another_origin() -> None:
    with pytest.raises(ChanceryError, match="use another client"):
        httpx.get("http://127.0.0.1:9/", auth=Auth("https://shop.example/mcp"))
    with pytest.raises(ValueError, match="begin with https://"):
        Auth("shop.example")
