"""Codex under isolation: the guide's example, and two sessions at once. namespace.sh starts this."""

import json
import os
import re
import unittest
from pathlib import Path
from unittest.mock import patch

from check import SHELL
from harness import SECRET
from harness.apis import start_apis
from harness.cluster import Console
from harness.home import agent_environment, create_project
from harness.models import ANSWER, SHELL_COMMAND
from harness.processes import eventually, run
from harness.terminal import Terminal
from isolation import isolated, prepare_home
from recipes import AGENT, read_page

GUIDE = Path(__file__).parents[3] / "docs/guides/run-agents.md"
REPOSITORY = "https://api.github.com/repos/acme/app"
# The model reads the issues and comments on one. Then it tries to merge a pull request.
TRIAGE = f"curl -sS {REPOSITORY}/issues; {SHELL_COMMAND}; curl -sS -X PUT {REPOSITORY}/pulls/2/merge"


class Codex(unittest.TestCase):
    def start(self, files: dict[str, str]) -> None:
        """Runs the guide's commands up to the agent's start, in a new project with these files."""
        self.apis = start_apis()
        self.project = create_project(Path(self.id().split("_")[-1]).resolve(), files)
        self.environment = agent_environment(self.project) | {
            "OPENAI_API_KEY": SECRET,
            "GITHUB_TOKEN": SECRET,
        }
        block = r"test_codex.py -->\n```sh\n(.*?)```"
        story, afterwards = re.findall(block, GUIDE.read_text(), re.DOTALL)
        self.stop_command, self.review_commands = afterwards.split("\n", 1)
        setup, self.run_command = re.split("(?=chancery agent run)", story)
        upstreams = f"--upstream-ca {Path('ca.pem').resolve()} {self.apis.routes()}"
        self.addCleanup(self.type, "chancery dev --stop ~/cluster")
        self.type(setup.replace("--detach", f"--detach {upstreams}"))
        profile = str(self.project.parent / "cluster/profile")
        os.environ["CHANCERY_PROFILE"] = self.environment["CHANCERY_PROFILE"] = profile

    def open(self, command: str) -> Terminal:
        terminal = Terminal(command, self.project, self.environment)
        self.addCleanup(terminal.close)
        return terminal

    def type(self, commands: str) -> str:
        terminal = self.open("set -e\n" + commands)
        eventually(terminal.has_exited)
        self.assertEqual(terminal.process.returncode, 0, terminal.text())
        return terminal.text()

    def expect(self, terminal: Terminal, words: str) -> None:
        eventually(lambda: terminal.shows(words) or terminal.has_exited())
        self.assertTrue(terminal.shows(words), terminal.text()[-2000:])

    @patch("harness.models.SHELL_COMMAND", TRIAGE)
    def test_readme(self) -> None:
        self.start({})
        prepare_home(AGENT, self.project)
        self.assertIn(ANSWER, self.type(self.run_command))
        self.assertIn(SHELL, self.apis.traffic.calls)
        self.assertTrue(
            eventually(lambda: "refused" in run("chancery calls coder --audience connection:github"))
        )
        budgets = "chancery budget list --output json"
        self.assertTrue(eventually(lambda: float(json.loads(run(budgets))[0]["spent"]) > 0))
        if directory := os.environ["PICTURES"]:
            self.take_picture(f"{directory}/coder.png")
        self.assertIn("enforced", self.type(self.stop_command))
        review = self.type(self.review_commands)
        for expected in "issues.comment(repo=acme/app)", " 0 would have been refused":
            self.assertIn(expected, review)
        self.assertTrue(list(self.project.parent.glob("history/calls/*/*.parquet")))

    def take_picture(self, path: str) -> None:
        """Saves the top of the console's page for the agent, as Chromium shows it."""
        terminal = self.open("chancery console")
        self.expect(terminal, "key=")
        console, page = Console(terminal.text()), f"/agent?id=spiffe://dev.internal/{AGENT}"
        parts = 'id="changed"', 'id="refusals"', "Spent today"
        self.assertTrue(eventually(lambda: all(it in console.fetch(page) for it in parts)))
        console.screenshot(page, 722, path)

    def test_its_own_sandbox(self) -> None:
        self.start({})
        prepare_home(AGENT, self.project)
        script = "touch ~/outer; codex sandbox -- sh -c 'touch ~/inner || echo confined'"
        self.assertIn("confined", self.type(f'chancery agent run coder --isolate -- sh -ec "{script}"'))

    def test_a_stop_ends_one_of_two_sessions(self) -> None:
        recipe = isolated(next(it for it in read_page()[1] if it.name == "codex-interactive"))
        # Without a profile on its command line, Codex uses its shared daemon.
        settings = {"~/.codex/config.toml": recipe.files["~/.codex/chancery.config.toml"]}
        settings["~/.codex/app-server-daemon/settings.json"] = '{"updater": {"autoUpdateEnabled": false}}'
        self.start(settings)
        turns, sessions, calls = self.apis.traffic.turns, {}, {}
        for agent in "one", "two":
            run(recipe.grant.replace(AGENT, agent))
            prepare_home(agent, self.project)
            sessions[agent] = self.open(f"chancery agent run {agent} --isolate -- codex hello")
            self.expect(sessions[agent], ANSWER)

        def are_all_recorded() -> bool:
            calls.update({agent: accepted_calls(agent) for agent in sessions})
            return all(calls.values()) and sum(calls.values()) == len(turns)

        self.assertTrue(eventually(are_all_recorded), calls)
        run("chancery stop two")
        before = dict(calls)
        sessions["two"].submit("again")
        self.expect(sessions["two"], "suspended")
        sessions["one"].submit("again")
        self.assertTrue(eventually(lambda: are_all_recorded() and calls["one"] > before["one"]), calls)
        self.assertEqual(calls["two"], before["two"])

        # The daemon's files stay in the agent's home, both while its run lasts and afterwards.
        sessions["two"].close()
        run("chancery resume two --reason test")
        for agent in "two", "one":
            self.expect(self.open(f"chancery agent run {agent} --isolate -- codex hello"), ANSWER)


def accepted_calls(agent: str) -> int:
    options = "--audience connection:openai --outcome accepted --each --output json"
    return sum(it["count"] for it in json.loads(run(f"chancery calls {agent} {options}")))
