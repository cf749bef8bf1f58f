from __future__ import annotations

import itertools
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import fake_endpoint
from authority import Agent, Authority, Endpoint, Process
from shop import Shop

numbers = itertools.count()


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Authority]:
    started = Authority(tmp_path_factory.mktemp("a"))
    yield started
    started.node.end()


@pytest.fixture(scope="session")
def shop(authority: Authority) -> Iterator[Shop]:
    """A service in a process of its own, with an endpoint of its own."""
    endpoint = Endpoint(authority.directory / "service.sock", authority.directory / "service")
    program = str(Path(__file__).with_name("shop.py"))
    env = {"CHANCERY_SOCKET": str(endpoint.path), "PYTHONUNBUFFERED": "1"}
    process = Process(sys.executable, program, authority.url, env=env, ready="Uvicorn running")
    yield Shop(authority.url, process, endpoint)
    process.end()
    endpoint.end()


@pytest.fixture
def endpoint(tmp_path: Path) -> Iterator[fake_endpoint.Endpoint]:
    started = fake_endpoint.Endpoint(tmp_path / "workload.sock")
    yield started
    started.end()


@pytest.fixture
def agent(authority: Authority, monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    """This test's own agent; its tokens live for two seconds."""
    name = f"agent-{next(numbers)}"
    new = authority.agent(name, f"{authority.url} tools:call shop:read bearer ttl=2s")
    monkeypatch.setenv("CHANCERY_SOCKET", os.fspath(new.endpoint.path))
    yield new
    new.endpoint.end()
