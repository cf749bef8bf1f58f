"""The Python examples. The LangChain agent needs version 1 of the MCP SDK."""

from __future__ import annotations

import os
import re
import sys
from contextlib import ExitStack
from pathlib import Path

from authority import CHANCERY, ROOT, Authority, Process, free_port, wait_for


def test_a_langchain_agent_pays_until_it_is_stopped(authority: Authority, tmp_path: Path) -> None:
    port = free_port()
    url = f"http://localhost:{port}/mcp"
    for source in (ROOT / "examples/python").glob("*.py"):
        (tmp_path / source.name).write_text(source.read_text().replace("8000", str(port)))
    authority.run("allow", "helper", f"{url} tools:call")

    def start(*command: str, ready: str, times: int = 1) -> Process:
        profile = os.fspath(authority.directory / "c/profile")
        env = {"PYTHONUNBUFFERED": "1", "CHANCERY_PROFILE": profile, "TIMES": str(times)}
        return Process(CHANCERY, *command, env=env, ready=ready)

    def ask(ready: str = "", times: int = 1) -> Process:
        program = (sys.executable, str(tmp_path / "agent.py"))
        return start("agent", "run", "helper", "--", *program, ready=ready, times=times)

    bank_profile = str(authority.service("bank", url))
    uvicorn = ("-m", "uvicorn", "--app-dir", str(tmp_path), "--port", str(port), "server:app")
    bank = start("workload", bank_profile, "--", sys.executable, *uvicorn, ready="Uvicorn running")
    try:
        ask("It is paid.")
        running = ask(times=1000)
        wait_for(lambda: bank.printed("payment 2 for"), "the second payment")
        authority.run("stop", "helper")
        wait_for(lambda: bank.printed("was stopped: its token was revoked"), "the end")
        running.wait()
        assert running.printed("access_denied") or running.printed("cancelled"), running.output
        ask("suspended")
    finally:
        bank.terminate()


def test_the_delegation_story_prints_what_its_readme_shows(tmp_path: Path) -> None:
    example, home = ROOT / "examples/python-delegation", str(tmp_path / "story")
    authority = Authority(tmp_path)
    (tmp_path / "chancery").symlink_to(Path(CHANCERY).resolve())
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CHANCERY_PROFILE": f"{tmp_path}/c/profile"}
    with ExitStack() as stack:
        stack.callback(authority.node.end)
        # The README's walk-through has registered this name.
        authority.service("ledger", "http://localhost:8000")
        setup = Process(str(example / "setup.sh"), home, env=env, ready="agents are running")
        stack.callback(setup.terminate)
        story = Process(sys.executable, str(example / "story.py"), home, ready="The tool pays")
        stack.callback(story.end)
        authority.run("stop", "orchestrator")
        story.wait()
    shown = (example / "README.md").read_text().split("story.py ./story\n")[1].split("```")[0]
    printed = "".join(story.output)
    assert re.search(".+".join(map(re.escape, shown.split("..."))), printed), printed
