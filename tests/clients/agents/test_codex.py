"""Codex under isolation: the README's example, and two sessions at once. Start it with run.sh."""

import json
import os
import re
import unittest
from pathlib import Path
from unittest.mock import patch
from urllib.request import HTTPCookieProcessor, build_opener

from apis import HOSTS, SECRET, Apis
from check import SHELL, shell, wait_until
from home import QUIET_ENVIRONMENT, create_project
from isolation import TOOLS, isolated, prepare_home
from models import ANSWER, SHELL_COMMAND
from recipes import AGENT, Recipe, read_page
from terminal import Terminal

README = Path(__file__).parents[3] / "README.md"
REPOSITORY = "https://api.github.com/repos/acme/app"
# The model reads the issues and comments on one. Then it tries to merge a pull request.
TRIAGE = f"curl -sS {REPOSITORY}/issues; {SHELL_COMMAND}; curl -sS -X PUT {REPOSITORY}/pulls/2/merge"


class Codex(unittest.TestCase):
    def start(self, recipe: Recipe) -> None:
        """Runs the README's commands up to the agent's start, in a new project with the recipe's files."""
        self.apis = Apis()
        self.project = create_project(recipe, Path(self.id().split("_")[-1]).resolve(), TOOLS)
        self.environment = os.environ | QUIET_ENVIRONMENT | {"HOME": str(self.project.parent)}
        self.environment |= {"OPENAI_API_KEY": SECRET, "GITHUB_TOKEN": SECRET}
        block = r"test_codex.py -->\n```sh\n(.*?)```"
        story, afterwards = re.findall(block, README.read_text(), re.DOTALL)
        self.stop_command, self.review_commands = afterwards.split("\n", 1)
        setup, self.run_command = re.split("(?=chancery agent run)", story)
        routes = " ".join(f"--connect-to {host}:443=127.0.0.1:{self.apis.server_port}" for host in HOSTS)
        self.addCleanup(self.type, "chancery dev --stop ~/cluster")
        self.type(setup.replace("--detach", f"--detach --upstream-ca {Path('ca.pem').resolve()} {routes}"))
        profile = str(self.project.parent / "cluster/profile")
        os.environ["CHANCERY_PROFILE"] = self.environment["CHANCERY_PROFILE"] = profile

    def open(self, command: str) -> Terminal:
        terminal = Terminal(command, self.project, self.environment)
        self.addCleanup(terminal.close)
        return terminal

    def type(self, commands: str) -> str:
        terminal = self.open("set -e\n" + commands)
        wait_until(terminal.has_exited)
        self.assertEqual(terminal.process.returncode, 0, terminal.text())
        return terminal.text()

    def expect(self, terminal: Terminal, words: str) -> None:
        wait_until(lambda: terminal.shows(words) or terminal.has_exited())
        self.assertTrue(terminal.shows(words), terminal.text()[-2000:])

    @patch("models.SHELL_COMMAND", TRIAGE)
    def test_readme(self) -> None:
        self.start(Recipe("codex", "openai", {}, "", ""))
        prepare_home(AGENT, self.project)
        self.assertIn(ANSWER, self.type(self.run_command))
        self.assertIn(SHELL, self.apis.traffic.calls)
        self.assertTrue(
            wait_until(lambda: "refused" in shell("chancery calls coder --audience connection:github"))
        )
        budgets = "chancery budget list --output json"
        self.assertTrue(wait_until(lambda: float(json.loads(shell(budgets))[0]["spent"]) > 0))
        if picture := os.environ.get("PICTURE"):
            self.take_picture(picture)
        self.assertIn("enforced", self.type(self.stop_command))
        review = self.type(self.review_commands)
        for expected in "issues.comment(repo=acme/app)", " 0 would have been refused":
            self.assertIn(expected, review)
        self.assertTrue(list(self.project.parent.glob("history/calls/*/*.parquet")))

    def take_picture(self, path: str) -> None:
        """Saves the top of the console's page for the agent, as Chromium shows it."""
        console = self.open("chancery console")
        self.expect(console, "http://")
        link, origin = re.findall(r"((http://[^/]+)\S*)", console.text())[0]
        browser = build_opener(HTTPCookieProcessor())
        browser.open(link)
        address = f"{origin}/agent?id=spiffe://dev.internal/{AGENT}"
        parts = b'id="changed"', b'id="refusals"', b"Spent today"
        self.assertTrue(wait_until(lambda: all(it in browser.open(address).read() for it in parts)))
        page = browser.open(address).read().decode()
        for sheet in re.findall(r'href="([^"]+\.css)', page):
            page += f"<style>{browser.open(origin + sheet).read().decode()}</style>"
        Path("page.html").write_text(page)
        options = "--headless --no-sandbox --disable-background-networking --hide-scrollbars"
        shell(f"chromium {options} --window-size=1200,722 --screenshot={path} page.html")

    def test_its_own_sandbox(self) -> None:
        self.start(Recipe("codex", "openai", {}, "", ""))
        prepare_home(AGENT, self.project)
        script = "touch ~/outer; codex sandbox -- sh -c 'touch ~/inner || echo confined'"
        self.assertIn("confined", self.type(f'chancery agent run coder --isolate -- sh -ec "{script}"'))

    def test_a_stop_ends_one_of_two_sessions(self) -> None:
        recipe = isolated(next(it for it in read_page()[1] if it.name == "codex-interactive"))
        # Without a profile on its command line, Codex uses its shared daemon.
        settings = {
            "~/.codex/config.toml": 'model = "gpt-5"\n' + recipe.files["~/.codex/chancery.config.toml"]
        }
        settings["~/.codex/app-server-daemon/settings.json"] = '{"updater": {"autoUpdateEnabled": false}}'
        self.start(Recipe("codex", "openai", settings, "", ""))
        turns, sessions, calls = self.apis.traffic.turns, {}, {}
        for agent in "one", "two":
            shell(recipe.grant.replace(AGENT, agent))
            prepare_home(agent, self.project)
            sessions[agent] = self.open(f"chancery agent run {agent} --isolate -- codex hello")
            self.expect(sessions[agent], ANSWER)

        def are_all_recorded() -> bool:
            calls.update({agent: accepted_calls(agent) for agent in sessions})
            return all(calls.values()) and sum(calls.values()) == len(turns)

        self.assertTrue(wait_until(are_all_recorded), calls)
        shell("chancery stop two")
        before = dict(calls)
        sessions["two"].submit("again")
        self.expect(sessions["two"], "suspended")
        sessions["one"].submit("again")
        self.assertTrue(wait_until(lambda: are_all_recorded() and calls["one"] > before["one"]), calls)
        self.assertEqual(calls["two"], before["two"])

        # The daemon's files stay in the agent's home, both while its run lasts and afterwards.
        sessions["two"].close()
        shell("chancery resume two --reason test")
        for agent in "two", "one":
            self.expect(self.open(f"chancery agent run {agent} --isolate -- codex hello"), ANSWER)


def accepted_calls(agent: str) -> int:
    options = "--audience connection:openai --outcome accepted --each --output json"
    return sum(it["count"] for it in json.loads(shell(f"chancery calls {agent} {options}")))
