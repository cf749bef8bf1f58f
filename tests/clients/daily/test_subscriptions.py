"""A user who is signed in to a subscription is not switched to the API key in the environment."""

import base64
import json
import unittest
from collections.abc import Callable

from agents import AGENTS
from harness import SECRET
from harness.models import ANSWER
from internet import SUBSCRIPTION, start_internet
from user import User

OUTSIDE = "made-up-sign-in-outside"
YEAR_2100 = 4102444800


def claude(token: str) -> str:
    tokens = {"accessToken": token, "refreshToken": token, "expiresAt": YEAR_2100 * 1000}
    return json.dumps({"claudeAiOauth": tokens | {"scopes": ["user:inference"], "subscriptionType": "max"}})


def codex(token: str) -> str:
    """The format of codex-rs/login/src/token_data.rs."""
    claims = {"https://api.openai.com/auth": {"chatgpt_plan_type": "pro", "chatgpt_account_id": "ada"}}
    identity = f"e30.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.e30"
    tokens = {"id_token": identity, "access_token": token, "refresh_token": token, "account_id": "ada"}
    return json.dumps({"auth_mode": "chatgpt", "tokens": tokens, "last_refresh": "2099-01-01T00:00:00Z"})


class Subscriptions(unittest.TestCase):
    def check(self, program: str, path: str, sign_in: Callable[[str], str], host: str) -> None:
        internet = start_internet()
        internet.requests.clear()
        internet.command = "true"
        user = User(self, program)
        user.write({path: sign_in(OUTSIDE)})
        user.type(f"chancery run {program} --version", confirms=True)
        self.assertEqual(user.exit_code(), 0, user.screen())
        self.assertTrue(user.terminal.shows("subscription"), user.screen())

        home = user.agent_home()
        self.assertFalse((home / path).exists(), "the sign-in was copied")
        (home / path).parent.mkdir(exist_ok=True)
        (home / path).write_text(sign_in(SUBSCRIPTION))
        user.type(f"chancery run {program} {AGENTS[program].task}", confirms=False)
        user.expect(ANSWER)
        self.assertEqual(user.exit_code(), 0, user.screen())
        self.assertTrue(user.terminal.shows("not counted"), user.screen())
        self.assertFalse(user.terminal.shows("Blocked"), user.screen())

        self.assertIn(host, {it.host for it in internet.requests if SUBSCRIPTION in it.headers})
        self.assertEqual(
            [it.host for it in internet.requests if SECRET in it.headers and "github" not in it.host], []
        )
        self.assertFalse(internet.has_received(OUTSIDE))
        connections = json.loads(user.shell("chancery connection list --output json"))
        self.assertEqual([it["name"] for it in connections], ["github"])

    def test_claude(self) -> None:
        self.check("claude", ".claude/.credentials.json", claude, "api.anthropic.com")

    def test_codex(self) -> None:
        self.check("codex", ".codex/auth.json", codex, "chatgpt.com")
