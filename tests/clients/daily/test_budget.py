"""At an exhausted budget, each program ends, and the user sees why."""

import unittest

from agents import AGENTS
from internet import start_internet
from user import METADATA_OPTIONS, User


class Budget(unittest.TestCase):
    def exhaust(self, program: str, options: str = "") -> None:
        start_internet().command = "true"
        user = User(self, program)
        command = (
            f"chancery run --budget 0.0001 {METADATA_OPTIONS} {options} {program} {AGENTS[program].task}"
        )
        user.type(command, confirms=True)
        user.expect(f"the budget of agent {user.agent}")
        self.assertIn(user.exit_code(), (1, 3), user.screen())
        # The run terminates a program at the fifth round of refusals.
        self.assertLessEqual(len(user.calls("refused")), 12, user.screen())

    def test_claude(self) -> None:
        self.exhaust("claude")

    def test_codex(self) -> None:
        self.exhaust("codex")

    def test_gemini(self) -> None:
        self.exhaust("gemini")

    def test_opencode(self) -> None:
        self.exhaust("opencode")

    def test_aider(self) -> None:
        self.exhaust("aider")

    def test_qwen(self) -> None:
        self.exhaust("qwen")

    def test_mini(self) -> None:
        self.exhaust("mini")

    def test_smolagent(self) -> None:
        self.exhaust("smolagent", "--model-api openai")
