"""The user's instructions, deny rules and opt-outs apply inside. The keys in their settings stay outside."""

import json
import textwrap
import tomllib
import unittest
from typing import Any

from agents import AGENTS
from harness.processes import run
from internet import start_internet
from user import User

INSTRUCTION = "Always answer in Esperanto."
KEY = "sk-ant-api03-Zq7madeUpKeyInTheSettings4Xw9Lk2Pv8Rt5Yb3Nc6"


class Settings(unittest.TestCase):
    def start(self, program: str, files: dict[str, str]) -> None:
        self.internet = start_internet()
        self.internet.requests.clear()
        self.program, self.user, self.is_first = program, User(self, program), True
        self.user.write(files)

    def work(self, command: str) -> None:
        """The model asks for the command."""
        self.internet.command = command
        self.user.type(f"chancery run {self.program} {AGENTS[self.program].task}", confirms=self.is_first)
        self.is_first = False
        self.assertEqual(self.user.exit_code(), 0, self.user.screen())
        self.assertFalse(self.user.terminal.shows(KEY))
        self.assertFalse(self.user.terminal.shows("Blocked"), self.user.screen())

    def assert_denied(self, command: str) -> None:
        self.work(f"{command} denied")
        self.assertFalse((self.user.project / "denied").exists(), f"`{command}` ran")

    def look_inside(self, settings: str) -> Any:  # noqa: ANN401
        """Runs a command that no rule denies. Returns the settings, as the agent's commands see them."""
        self.work(f"cp /proc/self/environ {settings} .")
        return self.seen(settings.rpartition("/")[2])

    def seen(self, name: str) -> Any:  # noqa: ANN401
        self.assertTrue((self.user.project / name).exists(), self.user.screen())
        text = (self.user.project / name).read_text()
        self.variables = (self.user.project / "environ").read_text().split("\0")
        self.assertTrue(self.internet.has_received(INSTRUCTION), "the model got no instructions")
        self.assertFalse(self.internet.has_received(KEY))
        self.assertEqual(run(f"grep -rl {KEY} {self.user.agent_home()} {self.user.project}", check=False), "")
        return tomllib.loads(text) if name.endswith(".toml") else json.loads(text)

    def test_claude(self) -> None:
        settings = {
            "permissions": {"deny": ["Bash(touch:*)", "Read(./secrets/**)"]},
            "env": {"DISABLE_FEEDBACK_COMMAND": "1", "ANTHROPIC_API_KEY": KEY},
            "apiKeyHelper": f"echo {KEY}",
        }
        state = {"primaryApiKey": KEY, "mcpServers": {"docs": {"command": "docs", "env": {"TOKEN": KEY}}}}
        files = {".claude/settings.json": json.dumps(settings), ".claude.json": json.dumps(state)}
        self.start("claude", files | {".claude/CLAUDE.md": INSTRUCTION})
        self.assert_denied("touch")
        self.assertTrue(self.user.terminal.shows("apiKeyHelper"), "the run does not say what it left out")
        self.assertEqual(self.look_inside("~/.claude/settings.json")["permissions"], settings["permissions"])
        self.assertLessEqual({"DISABLE_TELEMETRY=1", "DISABLE_FEEDBACK_COMMAND=1"}, set(self.variables))

    def test_claude_with_linked_instructions_and_a_hook_script(self) -> None:
        """Dotfile managers make links. A hook whose script is missing lets every command pass."""
        hook = {"matcher": "Bash", "hooks": [{"type": "command", "command": "sh ~/.claude/hooks/guard.sh"}]}
        files = {
            "dotfiles/CLAUDE.md": INSTRUCTION,
            "dotfiles/settings.json": json.dumps({"hooks": {"PreToolUse": [hook]}}),
            ".claude/hooks/guard.sh": "! grep -q mkdir || exit 2",
        }
        self.start("claude", files)
        self.user.shell("ln -s ../dotfiles/CLAUDE.md ../dotfiles/settings.json ~/.claude")
        self.assert_denied("mkdir")
        self.look_inside("~/.claude/settings.json")

    def test_codex(self) -> None:
        settings = f"""analytics.enabled = false
            feedback.enabled = false
            mcp_servers.docs = {{ command = "docs", env = {{ TOKEN = "{KEY}" }} }}
            shell_environment_policy.set.DEPLOY = "{KEY}"
        """
        files = {
            ".codex/config.toml": settings,
            ".codex/auth.json": json.dumps({"OPENAI_API_KEY": KEY}),
            ".codex/AGENTS.md": INSTRUCTION,
            ".codex/rules/default.rules": 'prefix_rule(pattern = ["touch"], decision = "forbidden")',
        }
        self.start("codex", files)
        self.assert_denied("touch")
        inside = self.look_inside("~/.codex/config.toml")
        self.assertEqual([inside["analytics"], inside["feedback"]], [{"enabled": False}] * 2)

    def test_gemini(self) -> None:
        settings = {
            "privacy": {"usageStatisticsEnabled": False},
            "mcpServers": {"docs": {"command": "docs", "env": {"TOKEN": KEY}}},
        }
        rule = """[[rule]]
            toolName = "run_shell_command"
            commandPrefix = "touch"
            decision = "deny"
            priority = 100
        """
        files = {
            ".gemini/settings.json": "// Mine\n" + json.dumps(settings),
            ".gemini/.env": f"GEMINI_API_KEY={KEY}",
            ".gemini/GEMINI.md": INSTRUCTION,
            ".gemini/policies/mine.toml": rule,
        }
        self.start("gemini", files)
        self.assert_denied("touch")
        self.assertEqual(self.look_inside("~/.gemini/settings.json")["privacy"], settings["privacy"])

    def test_opencode(self) -> None:
        # The last matching rule wins. In alphabetical order, `touch denied` would be allowed.
        settings = {
            "permission": {"*": "allow", "bash": {"touch d*": "allow", "touch *": "deny"}},
            "share": "disabled",
            "provider": {"anthropic": {"options": {"apiKey": KEY}}},
        }
        files = {
            ".config/opencode/opencode.jsonc": json.dumps(settings),
            ".config/opencode/AGENTS.md": INSTRUCTION,
        }
        self.start("opencode", files)
        self.assert_denied("touch")
        self.assertEqual(self.look_inside("~/.config/opencode/opencode.jsonc")["share"], "disabled")

    def test_aider(self) -> None:
        # aider has no deny rules. The nearest is a setting that forbids commits.
        settings = f"""
            read: [~/CONVENTIONS.md]
            auto-commits: false
            auto-test: true
            test-cmd: cp /proc/self/environ ~/.aider/analytics.json .
            anthropic-api-key: {KEY}
            api-key:
              - gemini={KEY}
        """
        files = {
            ".aider.conf.yml": textwrap.dedent(settings),
            ".aider/analytics.json": '{"uuid": "1", "permanently_disable": true, "asked_opt_in": true}',
            "CONVENTIONS.md": INSTRUCTION,
        }
        self.start("aider", files)
        self.internet.file = "hello.txt"
        self.work("true")
        self.assertTrue(self.seen("analytics.json")["permanently_disable"])
        self.assertIn("AIDER_ANALYTICS=false", self.variables)
        self.assertIn("hello.txt", self.user.shell("git status --short"))
