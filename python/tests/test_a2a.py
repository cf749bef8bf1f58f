"""Tests the A2A example.

The A2A SDK needs a newer protobuf, so check.sh runs this file in a separate environment.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from authority import CHANCERY, ROOT, Authority, Process, free_port, wait_for

EXAMPLE = ROOT / "examples/python-a2a"
PYTHON = str(Path(sys.prefix).with_name("a2a") / "bin/python")


def test_a_delegated_task_outlives_its_request_and_ends_on_suspension(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, port = Authority(tmp_path), str(free_port())
    monkeypatch.chdir(tmp_path)
    (tmp_path / "chancery").symlink_to(Path(CHANCERY).resolve())
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CHANCERY_PROFILE": "c/profile"}
    readme = (EXAMPLE / "README.md").read_text().replace("8000", port)
    *setup, stop = re.findall(r"^\$ (chancery .*)", readme, re.MULTILINE)

    def start(name: str, ready: str) -> Process:
        env = {"CHANCERY_PROFILE": name, "PORT": port}
        return Process(PYTHON, str(EXAMPLE / f"{name}.py"), env=env, ready=ready)

    with ExitStack() as stack:
        stack.callback(authority.node.end)
        Process("sh", "-ec", "\n".join([*setup, "echo all done"]), env=env, ready="all done")
        researcher = start("researcher", "Uvicorn running")
        stack.callback(researcher.end)
        start("planner", "the researcher answered: TASK_STATE_").wait()
        pages = sum("read page" in line for line in researcher.output)
        later = f"read page {pages + 2} for spiffe://dev.internal/planner"
        wait_for(lambda: researcher.printed(later), "work after the response")
        authority.run(*stop.split()[1:])
        wait_for(lambda: researcher.printed("cancelled: spiffe://dev.internal/planner"), "the end")
