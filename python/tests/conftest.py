from __future__ import annotations

import itertools
import os
import subprocess
import sys
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

import pytest

import fake_endpoint
from authority import Agent, Authority, Endpoint, Process
from shop import Shop

numbers = itertools.count()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselects the tests that check.sh runs with the other major version of the MCP SDK."""
    other = "mcp2" if version("mcp").startswith("1.") else "mcp1"
    config.hook.pytest_deselected(items=[it for it in items if it.get_closest_marker(other)])
    items[:] = [it for it in items if not it.get_closest_marker(other)]


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Reports skipped tests to `make`. With CI=true they fail the run."""
    script = Path(__file__).parents[2] / "tests/harness/scripts/skip.sh"
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    for report in reporter.stats.get("skipped", []) if reporter else []:
        reason = f"python/{report.nodeid}: {report.longrepr[2]}"
        if subprocess.run([script, reason], check=False).returncode:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Authority]:
    started = Authority(tmp_path_factory.mktemp("a"))
    yield started
    started.node.end()


@pytest.fixture(scope="session")
def shop(authority: Authority) -> Iterator[Shop]:
    """A service in a separate process, with its own workload agent."""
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
