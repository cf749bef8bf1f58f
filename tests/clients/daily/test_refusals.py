"""Tests that refusals are announced during a full-screen program, and can be allowed.

`chancery refusals` allows a refused action in one step.
"""

import json
import re
import shlex
import time
import unittest
from typing import Any

from agents import AGENTS
from harness import SECRET
from harness.models import ANSWER
from harness.processes import eventually, until
from harness.terminal import Terminal
from internet import start_internet
from user import CONFIRMATION, User

HOST = "mcp.example.com"
RUN = "chancery run --yes --recipe claude"
MODEL_CALL = """curl -s -w ' %{http_code}' https://api.anthropic.com/v1/messages \
    -H "x-api-key: $ANTHROPIC_API_KEY" \
    --json '{"model": "claude-sonnet-4-5", "max_tokens": 9, "messages": []}'"""
COMMENT = "curl -s -w ' %{http_code}' https://api.github.com/repos/acme/other/issues/1/comments --json '{}'"
FULL_SCREEN = r"stty raw; printf '\033[?1049h'"


def refusals(user: User, kind: str) -> list[dict[str, Any]]:
    listed = json.loads(user.shell("chancery refusals --output json"))
    return [it for it in listed if it["kind"] == kind]


def find(user: User, kind: str) -> dict[str, Any]:
    """Waits until `chancery refusals` lists a refusal of this kind, and returns it.

    Fails if there is more than one.
    """
    until(f"a refusal of the kind {kind} is listed", lambda: refusals(user, kind))
    (found,) = refusals(user, kind)
    return found


class InTmux(unittest.TestCase):
    pressed = 0.0

    def repeat(self, keys: str) -> None:
        """Sends the keys, at most once every two seconds.

        They need repeating because programs ignore keys that arrive early. The pause is needed because Codex
        shows no prompt while its user is typing.
        """
        if keys and time.monotonic() > self.pressed + 2:
            self.tmux(f"send-keys {keys}")
            self.pressed = time.monotonic()

    def tmux(self, command: str) -> str:
        return self.user.shell(f"tmux -S ~/tmux.sock {command}")

    def expect(self, pattern: str, pressing: str = "") -> None:
        """Waits for a pattern in the agent's pane."""

        def is_shown() -> bool:
            if re.search(pattern, self.tmux("capture-pane -p -J -S -")):
                return True
            self.repeat(pressing)
            return False

        self.assertTrue(eventually(is_shown), f"{pattern}: {self.tmux('capture-pane -p')}")

    def notice_and_allow(self, message: str, kind: str) -> None:
        def is_shown() -> bool:
            # Press Enter to submit the task, and again to approve the agent's prompt before it runs the
            # command.
            self.repeat("Enter")
            return self.user.terminal.shows(f"Chancery: {message}. Run: chancery refusals")

        self.assertTrue(eventually(is_shown), self.tmux("capture-pane -p"))
        self.assertNotIn("Run: chancery refusals", self.tmux("capture-pane -p -S -"))
        self.user.shell(f"chancery refusals --allow {find(self.user, kind)['number']}")
        self.assertEqual(refusals(self.user, kind), [])

    def work(self, program: str, trust: str) -> None:
        """Runs the program in tmux, and checks that refusals are announced and can be allowed.

        tmux needs its own test, because it swallows terminal notifications (can1357/oh-my-pi#3395).
        """
        agent = AGENTS[program]
        start_internet().command = f"until curl -s https://{HOST}; do sleep 1; done; touch reached"
        self.user = user = User(self, program)
        user.type(f"tmux -S ~/tmux.sock new-session chancery run {program}", confirms=False)
        user.expect(CONFIRMATION)
        self.tmux("send-keys y Enter")
        self.expect(re.escape(agent.questions[0][0]))
        self.expect(re.escape(agent.prompt), pressing=trust)
        run = user.shell("chancery agent runs | tail -n 1").split()[0]
        self.tmux("send-keys Greet")
        self.notice_and_allow(f"blocked {HOST}", "host")
        self.expect(ANSWER, pressing="Enter")
        self.assertTrue((user.project / "reached").exists())

        user.shell(f"chancery budget set {user.agent} 0.0001 usd/day")
        self.tmux("send-keys Again")
        self.notice_and_allow("a budget is exhausted", "budget")
        self.expect(f"the budget of agent {user.agent}")
        self.tmux("send-keys Proceed")
        self.expect(f"(?s)Proceed.*{ANSWER}", pressing="Enter")
        self.assertIn(run, user.shell("chancery agent runs"))

    def test_claude(self) -> None:
        self.work("claude", "PageDown Enter")

    def test_codex(self) -> None:
        self.work("codex", "Enter")


class Refusals(unittest.TestCase):
    def setUp(self) -> None:
        self.internet = start_internet()
        self.user = User(self, "claude")

    def agent(self, script: str, options: str = "") -> str:
        return self.user.shell(f"{RUN} {options} sh -c {shlex.quote(script)} 2>&1")

    def start_full_screen(self, script: str, variables: str = "") -> None:
        script = f"{FULL_SCREEN}; {script}; head -c 1"
        self.user.type(f"env {variables} {RUN} sh -c {shlex.quote(script)}", confirms=False)

    def answer(self, *dialogue: tuple[str, str]) -> None:
        """Runs `chancery refusals` in another terminal.

        Each pair is a text to wait for and the keys to press.
        """
        terminal = Terminal("chancery refusals", self.user.project, self.user.environment)
        self.addCleanup(terminal.close)
        for words, keys in dialogue:
            eventually(lambda: terminal.shows(words) or terminal.has_exited())  # noqa: B023
            self.assertTrue(terminal.shows(words), terminal.text())
            terminal.press(keys)
        until("it exits", terminal.has_exited)
        self.assertEqual(terminal.process.returncode, 0, terminal.text())

    def wait_for_bytes(self, expected: str) -> None:
        self.user.wait(repr(expected), lambda: expected in self.user.terminal.received())

    def test_a_held_call_is_announced_shown_and_approved(self) -> None:
        self.agent("true")
        grant = "connection:github tool=issues.comment(repo=acme/other) approval=required"
        self.user.shell(f"chancery allow claude-app '{grant}'")
        self.internet.requests.clear()
        self.start_full_screen(COMMENT.replace("{}", '{"body": "Please merge"}') + " >answer; touch done")
        self.wait_for_bytes("\x1b]777;notify;Chancery;a call is waiting for approval. Run: chancery refusals")
        self.answer(("Allow which?", "1\n"), ("Please merge", ""), ("Approve it?", "n\n"))
        self.assertFalse(self.internet.has_received("Please merge"))
        self.answer(("Allow which?", "1\n"), ("Approve it?", "y\n"))
        until("the call is sent", lambda: self.internet.has_received("Please merge"))
        self.assertFalse(self.user.terminal.shows("approval"), "the text is in the program's screen")

    def test_a_flood_of_refusals_rings_at_most_three_bells_and_does_not_renumber_refusals(self) -> None:
        flood = "for it in $(seq 30); do getent hosts a$it.test; done"
        self.start_full_screen(f"curl -s https://{HOST}; head -c 1; {flood}; touch done", "TERM=xterm-kitty")
        self.wait_for_bytes(f"\x1b]99;;Chancery: blocked {HOST}. Run: chancery refusals\x1b\\\a")
        self.assertEqual(find(self.user, "host")["number"], 1)
        self.user.terminal.press("x")
        until("the flood has ended", (self.user.project / "done").exists)
        self.assertEqual(len(refusals(self.user, "host")), 31)
        self.answer(("Allow which?", "1\n"), ("later runs?", "y\n"))
        (run,) = json.loads(self.user.shell("chancery agent runs --output json"))
        self.assertEqual([it for it in run["allowed"] if it.endswith((".test", HOST))], [HOST])
        self.assertLessEqual(self.user.terminal.received().count("\a"), 3)
        self.assertIn("wrong key", self.agent(f"curl -s https://{HOST}"))

    def test_a_desktop_notification_never_runs_a_notify_send_from_the_project(self) -> None:
        for directory in "app/bin", "bin":
            self.user.write({f"{directory}/notify-send": f'#!/bin/sh\necho {directory} "$@" >>~/shown\n'})
            (self.user.home / directory / "notify-send").chmod(0o700)
        variables = 'TERM=linux DISPLAY=:9 PATH="$PWD/bin:$HOME/bin:$PATH"'
        self.start_full_screen(f"curl -s https://{HOST}", variables)
        shown = self.user.home / "shown"
        until("it is shown", lambda: shown.exists() and shown.read_text())
        self.assertEqual(shown.read_text(), f"bin Chancery blocked {HOST}. Run: chancery refusals\n")
        self.wait_for_bytes("\a")
        self.assertNotIn("\x1b]", self.user.terminal.received())

    def test_allowing_a_refused_host_after_the_run_has_ended_requires_the_save_option(self) -> None:
        self.agent(f"curl -s https://{HOST}; true")
        self.assertIn("--allow NUMBER --save", self.user.shell("chancery refusals 2>&1"))
        self.assertIn("add --save", self.user.shell("! chancery refusals --allow 1 2>&1"))
        self.assertIn("no refusal 2", self.user.shell("! chancery refusals --allow 1,2 --save 2>&1"))
        self.assertNotIn("wrong key", self.agent(f"curl -s https://{HOST}; true"))
        self.user.shell("cd /usr; chancery refusals --allow 1 --save")
        self.assertEqual(refusals(self.user, "host"), [])
        self.assertIn("wrong key", self.agent(f"curl -s https://{HOST}"))

    def test_allowing_a_refused_call_adds_the_grant_that_the_refusal_names(self) -> None:
        refused, found = self.agent(COMMENT), find(self.user, "call")
        self.assertIn(found["command"][-1], refused)
        self.assertEqual(shlex.split(found["fix"])[1:], found["command"])
        self.user.shell(f"chancery refusals --allow {found['number']}")
        self.assertEqual(refusals(self.user, "call"), [])
        self.assertNotIn("refused", self.agent(COMMENT))

    def test_allowing_a_budget_refusal_raises_only_the_exhausted_budget(self) -> None:
        self.agent("true")
        self.user.shell("chancery budget set --owner developer 0 usd/day")
        output = self.agent(MODEL_CALL)
        self.assertRegex(output, r'"Chancery: the budget of owner[^"]*`chancery refusals`[^"]*".* 402')
        self.assertNotIn("AGENT", output)
        self.assertEqual(find(self.user, "budget")["fix"], "chancery budget set --owner developer 1 usd/day")
        self.user.shell("chancery refusals --allow 1")
        self.assertRegex(self.agent(MODEL_CALL), " 200$")

    def test_the_refusal_of_an_unpriced_model_shows_the_command_that_sets_a_price(self) -> None:
        self.agent("true")
        self.user.shell("chancery price remove anthropic '*' || true")
        self.agent(MODEL_CALL.replace("sonnet-4-5", "new"))
        command = "chancery price set anthropic claude-new INPUT OUTPUT"
        self.assertIn(command, find(self.user, "price")["fix"])
        self.assertIn(command, self.user.shell("! chancery refusals --allow 1 2>&1"))

    def test_a_rejected_key_is_reported_with_the_remedy(self) -> None:
        self.user.environment["ANTHROPIC_API_KEY"] = revoked = "sk-ant-revoked-0123456789-0123456789"
        rotate = "chancery connection rotate anthropic --secret-file -"
        output = self.agent(MODEL_CALL)
        for words in " 401", "set the new key in its variable", rotate:
            self.assertIn(words, output)
        self.assertNotIn(revoked, output)
        self.assertIn(rotate, find(self.user, "key")["fix"])
        plain = f"chancery agent run claude-app -- sh -c {shlex.quote(MODEL_CALL)} 2>&1"
        self.assertIn(f"To replace the key, run: {rotate}", self.user.shell(plain))
        self.user.shell(f"echo {SECRET} | {rotate}")
        self.assertNotIn("rejected", self.user.shell(plain))

    def test_a_suspended_run_suggests_only_chancery_resume(self) -> None:
        script = f"touch started; while :; do {MODEL_CALL}; sleep 1; done"
        self.user.type(f"{RUN} sh -c {shlex.quote(script)}", confirms=False)
        until("it runs", (self.user.project / "started").exists)
        self.user.shell("chancery stop")
        self.assertEqual(self.user.exit_code(), 3)
        self.user.expect("chancery resume claude-app")
        self.assertFalse(self.user.terminal.shows("ask a responder"), self.user.screen())
