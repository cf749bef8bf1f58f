"""Tests that runs use the right API keys while a user's keys, projects and settings change."""

import base64
import json
import re
import unittest

from harness import SECRET
from internet import start_internet
from test_travel import Proxy, set_clock
from user import CONFIRMATION, User

OWN, CLIENT, ROTATED = (f"sk-ant-api03-made-up-{it}-0123456789" for it in ("own", "client", "rotated"))
TOKEN, NEW_TOKEN = (f"gho_madeup{it}01234567890123456789" for it in ("first", "second"))
PROGRAM = """#!/bin/sh -e
curl -fsS -o /dev/null https://api.anthropic.com/v1/messages -H "x-api-key: $ANTHROPIC_API_KEY" \\
    --json '{"model": "'"${MODEL:-claude-sonnet-4-5}"'", "max_tokens": 99, "messages": []}'
git fetch -q origin
eval "$*"
"""


class Week(unittest.TestCase):
    def setUp(self) -> None:
        self.internet = start_internet()
        self.internet.accept([OWN, CLIENT, ROTATED, TOKEN, NEW_TOKEN])
        self.user = user = User(self, "claude")
        user.write({"bin/claude": PROGRAM, "bin/gh": "#!/bin/sh\ncat ~/token", "token": TOKEN})
        user.shell("chmod +x bin/*; cp -R app shop", user.home)
        user.environment |= {"PATH": f"{user.home}/bin:{user.environment['PATH']}", "ANTHROPIC_API_KEY": OWN}
        del user.environment["GH_TOKEN"]

    def work(self, place: str, command: str, *, answers: int, uses: set[str]) -> str:
        """Runs a command on a terminal in the directory `place`, and returns its output.

        Asserts that it asks for `answers` confirmations, and that the mock APIs receive exactly the API keys
        and tokens in `uses`.
        """
        self.internet.requests.clear()
        self.user.project = self.user.home / place
        self.user.type(f"env {command}", confirms=answers == 1)
        self.assertEqual(self.user.exit_code(), 0, self.user.screen())
        self.assertEqual(self.user.terminal.text().count(CONFIRMATION), answers, self.user.screen())
        self.assertEqual(self.keys_sent(), uses, self.user.screen())
        return " ".join(self.user.terminal.text().split())

    def keys_sent(self) -> set[str]:
        sent = "".join(it.headers for it in self.internet.requests)
        sent += "".join(base64.b64decode(it).decode() for it in re.findall(r"Basic (\S+)", sent))
        return {it for it in (SECRET, OWN, CLIENT, ROTATED, TOKEN, NEW_TOKEN) if it in sent}

    def connections(self) -> list[str]:
        return [it["name"] for it in json.loads(self.user.shell("chancery connection list --output json"))]

    def test_each_project_keeps_its_own_api_keys_through_forks_worktrees_and_key_rotations(self) -> None:
        user, run, client = self.user, "chancery run claude", f"ANTHROPIC_API_KEY={CLIENT}"
        user.write(
            {".config/chancery/defaults.toml": 'branches = ["ada/*"]\ntotal-budget = 25\nhide = [".env"]'}
        )
        plan = self.work(
            "app", f"{run} git push -q origin HEAD:refs/heads/ada/week", answers=1, uses={OWN, TOKEN}
        )
        self.assertIn("$25.00 for all of your agents", plan)
        self.assertNotIn("warning", plan)
        self.work("shop", f"{client} {run}", answers=1, uses={CLIENT, TOKEN})
        self.work("app", run, answers=0, uses={OWN, TOKEN})
        self.work("shop", f"-u ANTHROPIC_API_KEY {run}", answers=0, uses={CLIENT, TOKEN})

        with self.subTest("a fork"):
            user.shell("git remote add upstream https://github.com/acme/public.git", user.home / "app")
            self.work("app", f"{run} git fetch -q upstream", answers=1, uses={OWN, TOKEN})
            body = json.dumps({"title": "A", "head": "ada:ada/week", "base": "main"})
            user.write(
                {"app/propose": f"curl -s https://api.github.com/repos/acme/public/pulls --json '{body}'"}
            )
            self.work("app", f"{run} sh propose", answers=0, uses={OWN, TOKEN})
            self.assertTrue(self.internet.has_received("ada:ada/week"), user.screen())

        with self.subTest("a worktree"):
            user.shell("git worktree add -q ../fix", user.home / "app")
            self.assertIn("agent claude-app:", self.work("fix", run, answers=1, uses={OWN, TOKEN}))
            self.work("fix", f"{run} git fetch -q upstream", answers=0, uses={OWN, TOKEN})

        with self.subTest("a rotated key"):
            user.environment["ANTHROPIC_API_KEY"] = ROTATED
            self.work("app", run, answers=1, uses={ROTATED, TOKEN})
            self.work("fix", run, answers=0, uses={ROTATED, TOKEN})
            self.work("shop", f"{client} {run}", answers=0, uses={CLIENT, TOKEN})

        with self.subTest("a rotated token that two projects share"):
            user.shell("chancery allow claude-app 'connection:github tool=issues.read(repo=acme/secret)'")
            user.write({"token": NEW_TOKEN})
            issues = "curl -fsS https://api.github.com/repos/acme/secret/issues"
            self.work("app", f"{run} {issues}", answers=1, uses={ROTATED, NEW_TOKEN})
            kept = self.work("shop", f"{client} chancery run --yes claude", answers=0, uses={CLIENT, TOKEN})
            self.assertIn("differs from the stored key", kept)
            self.work("shop", f"{client} {run}", answers=1, uses={CLIENT, NEW_TOKEN})
            self.assertEqual(self.connections(), ["anthropic", "anthropic-2", "github", "github-2"])
            user.write({"token": TOKEN})
            self.work("app", run, answers=1, uses={ROTATED, TOKEN})
            self.assertEqual(len(self.connections()), 4, "the spare connection was not used again")
            user.write({"token": NEW_TOKEN})
            self.work("app", run, answers=1, uses={ROTATED, NEW_TOKEN})

        with self.subTest("a new model"):
            command = "MODEL=claude-sonnet-19 chancery run --allow-env MODEL claude"
            self.assertIn(
                "had a fallback price", self.work("app", command, answers=0, uses={ROTATED, NEW_TOKEN})
            )

        with self.subTest("a changed proxy"):
            proxy = Proxy()
            self.addCleanup(proxy.shutdown)
            for variables in proxy.variables(), "":
                proxy.logins.clear()
                self.work("app", f"{variables} {run}", answers=0, uses={ROTATED, NEW_TOKEN})
                self.assertEqual(bool(proxy.logins), bool(variables))

        with self.subTest("a long sleep"):
            options = set_clock(user, 40)
            self.work("app", f"chancery run {options} claude", answers=0, uses={ROTATED, NEW_TOKEN})

        with self.subTest("the end of a project"):
            home = next(user.home.glob(".local/state/chancery/homes/*+claude-shop/"))
            user.type("chancery agent remove claude-shop --reason done", confirms=False)
            user.expect("[y/N]")
            user.terminal.press("y\n")
            self.assertEqual(user.exit_code(), 0, user.screen())
            self.assertFalse(home.exists())
            self.assertNotIn(
                "claude-shop", user.shell("chancery budget list; ls ~/.config/chancery/projects")
            )
            self.assertTrue(user.agent_home().exists())
