"""The stubs in chancery.v1, and the examples in examples/python-grpc."""

from __future__ import annotations

import asyncio
import importlib
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import nullcontext
from unittest.mock import Mock

import pytest
from google.protobuf.text_format import Parse

import grpc_examples
from authority import ROOT, Authority
from chancery.v1.revocation_pb2 import WatchRequest, WatchResponse

EXAMPLES = ROOT / "examples/python-grpc"


def test_every_stub_loads_with_the_oldest_supported_libraries() -> None:
    requirements = (ROOT / "python/tests/requirements-grpc.txt").read_text()
    project = (ROOT / "python/pyproject.toml").read_text()
    for name in ("grpcio", "grpcio-status", "protobuf"):
        version = requirements.split(f"\n{name}==")[1].split()[0]
        assert f'"{name}>={version.removesuffix(".0")}"' in project
    for module in (ROOT / "python/src/chancery/v1").glob("*_pb2*.py"):
        importlib.import_module(f"chancery.v1.{module.stem}")


def test_only_the_stubs_need_the_grpc_extra() -> None:
    program = """
import sys
sys.modules["grpc"] = sys.modules["google.protobuf"] = None
from chancery import Auth
print("imported")
import chancery.v1
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.stdout == "imported\n"
    assert "with its [grpc] extra" in done.stderr.splitlines()[-1]


def test_the_examples_mint_and_follow_revocations(authority: Authority) -> None:
    mint, watch = ([sys.executable, str(EXAMPLES / name)] for name in ("mint.py", "watch.py"))
    grpc_examples.check(authority, mint, watch)


@pytest.mark.parametrize(
    ("event", "fresh_for", "since", "fails"),
    [
        (
            'delta {previous: 7 revision: 8 changes {floor: 2} consistency_token: "8"}',
            4,
            "8",
            False,
        ),
        ("terms {max_age_ms: 2000}", 1, "7", False),
        ("terms {max_age_ms: 9000}", 4, "7", False),
        ("snapshot {changes {floor: 2}}", 0, "", False),
        ("delta {previous: 8 revision: 9}", 0, "", True),
        ("delta {previous: 7 revision: 8 changes {}}", 0, "", True),
    ],
)
def test_the_watch_example_fails_closed(
    monkeypatch: pytest.MonkeyPatch, event: str, fresh_for: int, since: str, fails: bool
) -> None:
    """Events that a healthy node rarely sends. Each follows a pong that is good for 4 s."""
    monkeypatch.syspath_prepend(EXAMPLES)
    watch = importlib.import_module("watch")
    follower = watch.Follower(Mock())
    for earlier in (
        "terms {max_age_ms: 5000 rho_percent: 60}",
        "snapshot {changes {floor: 1}}",
        'snapshot {last: true revision: 7 consistency_token: "7"}',
        "pong {sent: 0 revision: 7 age_us: 250000 max_age_ms: 5000}",
    ):
        follower.receive(Parse(earlier, WatchResponse()))
    with pytest.raises(watch.StreamError) if fails else nullcontext():
        follower.receive(Parse(event, WatchResponse()))
    assert follower.since == since
    assert follower.view.clear.call_count == (1 if since else 2)
    assert follower.is_fresh(fresh_for - 0.001) == (fresh_for > 0)
    assert not follower.is_fresh(fresh_for)


def test_a_ping_reports_the_applied_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    async def node(requests: AsyncIterator[WatchRequest]) -> AsyncIterator[WatchResponse]:
        await anext(requests)
        yield Parse("snapshot {last: true revision: 7}", WatchResponse())
        assert (await anext(requests)).ping.revision == 7

    monkeypatch.syspath_prepend(EXAMPLES)
    watch = importlib.import_module("watch")
    monkeypatch.setattr(watch, "MIN_TIMEOUT_S", 180)
    channel = Mock(**{"stream_stream.return_value": node})
    with pytest.raises(watch.StreamError, match="closed the stream"):
        asyncio.run(watch.Follower(Mock()).follow(channel, 0))
