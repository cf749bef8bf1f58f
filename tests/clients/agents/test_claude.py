"""Interactive Claude Code under isolation and a money budget. namespace.sh starts this."""

import json
import unittest
from collections.abc import Callable
from pathlib import Path

from harness.cluster import chancery
from harness.home import TOOLS, agent_environment, create_project
from harness.processes import eventually
from harness.terminal import Terminal
from provider import PRICES, SUBAGENTS, Provider, spent, start_provider

MODEL = "claude-opus-5-5"
QUIET = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    "DISABLE_AUTOUPDATER": "1",
    "DO_NOT_TRACK": "1",
}
# Accepts the run's key and trusts the project. Each other question of a first start takes Enter.
START = f"""cat >~/.claude.json <<END
{{"customApiKeyResponses": {{"approved": ["$(printf %s "$ANTHROPIC_API_KEY" | tail -c 20)"]}},
  "projects": {{"$PWD": {{"hasTrustDialogAccepted": true}}}}}}
END
exec {TOOLS}/claude/bin/claude --model {MODEL} --permission-mode default
"""
ENTER, ESCAPE = "\r", "\x1b"

provider: Provider


def setUpModule() -> None:
    global provider
    provider = start_provider()


class Claude(unittest.TestCase):
    def register(self, agent: str, budget: str) -> None:
        provider.reset()
        self.agent, self.project = agent, create_project(Path(agent).resolve(), {"start.sh": START})
        chancery(f"allow {agent} 'connection:anthropic tool=@models(model~claude-*)'")
        chancery(f"allow {agent} 'connection:anthropic GET /api/hello'")
        chancery(f"budget set {agent} {budget}")

    def open(self) -> None:
        """Starts a session, and waits for its prompt."""
        options = f"--allow-host platform.claude.com --allow-read {TOOLS} --allow-env {','.join(QUIET)}"
        command = f"exec chancery agent run {self.agent} --isolate {options} -- sh start.sh"
        trust = {"NODE_EXTRA_CA_CERTS": str(Path("ca.pem").resolve())}
        self.terminal = Terminal(command, self.project, agent_environment(self.project) | QUIET | trust)
        self.addCleanup(self.terminal.close)
        self.expect("Dark mode")
        self.expect("manual mode on", pressing=ENTER)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        eventually(lambda: condition() or self.terminal.has_exited())
        self.assertTrue(condition(), f"{what}: {' '.join(self.terminal.text().split())[-1500:]}")

    def expect(self, words: str, pressing: str = "") -> None:
        def is_shown() -> bool:
            if not (is_shown := self.terminal.shows(words)) and not self.terminal.has_exited():
                self.terminal.press(pressing)
                self.terminal.redraw()
            return is_shown

        self.wait(f"the user does not see `{words}`", is_shown)

    def begin_endless_answer(self) -> None:
        self.terminal.submit("do-endless now")
        self.wait("no answer began", lambda: provider.running("endless"))
        self.expect("bla bla bla")

    def test_five_dollars_outlast_escape_subagents_and_quitting(self) -> None:
        self.register("coder", "5 usd/day")
        self.open()
        self.begin_endless_answer()
        self.terminal.press(ESCAPE)
        self.expect("Interrupted")
        self.wait("the model goes on after Esc", lambda: not provider.running("endless"))

        self.terminal.submit("do-delegate work")
        self.wait("the subagents did not overlap", lambda: provider.have_subagents_overlapped)
        self.expect("MERGED")
        provider.bill()
        subagents = [it.is_complete for it in provider.calls if it.script == "subagent"]
        self.assertEqual(subagents, [True] * SUBAGENTS)

        self.begin_endless_answer()
        self.terminal.submit("/exit")
        self.wait("it does not exit", self.terminal.has_exited)

        self.open()
        self.terminal.submit("do-short usable")
        self.expect("USABLE")
        billed = provider.bill()
        # An interrupted answer is estimated at three bytes a token, and this model's have four.
        estimated = sum(it.turn.output for it in provider.calls if not it.is_complete)
        margin = 0.005 + estimated / 2 * PRICES[MODEL][-1] / 1e6
        eventually(lambda: spent("coder") >= billed)
        print(f"coder: billed ${billed:.4f}, charged ${spent('coder'):.4f}")
        self.assertAlmostEqual(spent("coder"), billed, delta=margin)
        self.assertEqual(json.loads(chancery("calls coder --outcome refused --output json"))["groups"], [])

    def test_it_shows_why_an_answer_was_stopped(self) -> None:
        self.register("spender", "0.30 usd/month")
        self.open()
        self.terminal.submit("do-fast now")
        # It retries after the error event, and shows why the retry was refused.
        self.expect("Chancery: the budget of agent spender ($0.30/month")
        provider.bill()
        answers = [(it.sent > 0, it.is_complete) for it in provider.calls if it.script == "fast"]
        self.assertEqual(answers, [(True, False)])
