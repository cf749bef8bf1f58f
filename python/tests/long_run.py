"""Calls a service for hours with five-minute tokens: `make drill NAME=long-run HOURS=2`."""

from __future__ import annotations

import os
import time

import anyio
import httpx
import pytest

from authority import Authority
from chancery import Auth
from shop import Shop
from test_mcp import connected

SECONDS = float(os.environ.get("HOURS", "2")) * 3600


def test_no_request_is_refused(
    authority: Authority, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = authority.agent("patient", f"{shop.url} tools:call bearer")
    monkeypatch.setenv("CHANCERY_SOCKET", os.fspath(agent.endpoint.path))
    tokens: set[str] = set()
    end = time.monotonic() + SECONDS

    async def requests() -> None:
        async with httpx.AsyncClient(auth=Auth(shop.url), timeout=60) as client:
            while time.monotonic() < end:
                answer = await client.get(f"{shop.origin}/read")
                assert answer.status_code == 200, f"after {len(tokens)} tokens: {answer.text}"
                tokens.add(answer.json()["jti"])
                await anyio.sleep(1)

    async def session() -> None:
        async with connected(shop.url, "session") as call:
            while time.monotonic() < end:
                answer = await call("who", {})
                assert answer.content[0].text == f"spiffe://dev.internal/{agent.name}"
                await anyio.sleep(1)

    async def both() -> None:
        async with anyio.create_task_group() as group:
            group.start_soon(requests)
            group.start_soon(session)

    anyio.run(both)
    agent.endpoint.end()
    # Each token is renewed within its five-minute lifetime.
    assert len(tokens) >= SECONDS / 300
    print(f"{len(tokens)} tokens in {SECONDS:.0f} s")
