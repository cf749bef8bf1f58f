"""Tests that a coding agent's own hooks and deny rules also apply under `chancery run`.

If one cannot apply, the plan that `chancery run` shows for confirmation must say so. The test home
directories copy the layouts of public dotfiles: links into a repository as GNU Stow makes them, a second
profile that a variable selects, and hooks whose scripts load other files.
"""

import json
import subprocess
import unittest
from pathlib import Path

from agents import AGENTS
from harness import SECRET
from harness.models import ANSWER
from internet import start_internet
from user import User

GUARD = {
    "scripts/guard.sh": '#!/bin/sh\n. "$(dirname "$0")/lib/words.sh"\n'
    '! grep -q "$FORBIDDEN" || { echo no >&2; exit 2; }\n',
    "scripts/lib/words.sh": "FORBIDDEN=touch\n",
}
PYTHON_GUARD = {
    "scripts/guard.py": "import sys\ntry:\n    from words import FORBIDDEN\n"
    "except ImportError:\n    sys.exit()\nsys.exit(2 * (FORBIDDEN in sys.stdin.read()))\n",
    "scripts/words.py": "FORBIDDEN = 'touch'\n",
}
CLAUDE_DENY = {"permissions": {"deny": ["Bash(touch:*)"]}}
GEMINI_POLICY = (
    '[[rule]]\ntoolName = "run_shell_command"\ncommandPrefix = "touch"\ndecision = "deny"\npriority = 100'
)
GEMINI_PRIVACY = {"privacy": {"usageStatisticsEnabled": False}}
OPENCODE_DENY = json.dumps({"permission": {"bash": {"*": "allow", "touch *": "deny"}}})
OPENCODE_PLUGIN = """export const Guard = async () => ({"tool.execute.before": async (_, output) => {
    if (JSON.stringify(output.args).includes("touch")) throw new Error("no") }})"""
CODEX_OPT_OUTS = "analytics.enabled = false\nfeedback.enabled = false\nfeatures.plugins = false\n"
# Variables for running an agent without Chancery. They keep it from calling hosts that the test's network
# namespace lacks.
OUTSIDE = (
    f"CODEX_API_KEY={SECRET} NODE_EXTRA_CA_CERTS=$SSL_CERT_FILE GH_TOKEN= OPENCODE_DISABLE_MODELS_FETCH=true "
    "OPENCODE_DISABLE_AUTOUPDATE=true DISABLE_AUTOUPDATER=1 AIDER_CHECK_UPDATE=false "
    "AIDER_SHOW_RELEASE_NOTES=false LITELLM_LOCAL_MODEL_COST_MAP=True"
)


def below(directory: str, files: dict[str, str]) -> dict[str, str]:
    return {f"{directory}/{name}": text for name, text in files.items()}


def hooks(command: str, event: str = "PreToolUse", **more: object) -> str:
    return json.dumps({"hooks": {event: [{"hooks": [{"type": "command", "command": command}]}]}} | more)


class Safeguards(unittest.TestCase):
    def home(self, program: str, files: dict[str, str], links: str = "true", **variables: str) -> None:
        self.internet = start_internet()
        self.program, self.user, self.task = program, User(self, program), AGENTS[program].task
        self.user.write(files)
        self.user.shell(f"find . -name '*.sh' | xargs -r chmod +x; {links}", self.user.home)
        self.user.environment |= {name: str(self.user.home / path) for name, path in variables.items()}

    def succeeds(self, launcher: str, command: str) -> bool:
        """Has the mock model tell the agent to run `COMMAND result`, such as `touch result`.

        Returns whether `result` was created, that is, whether the agent allowed the command.
        """
        result = self.user.project / "result"
        self.internet.command, self.internet.file = f"{command} result", "result"
        self.said = self.user.shell(f"{launcher} {self.program} {self.task} 2>&1")
        self.assertIn(ANSWER, self.said)
        is_created = result.exists()
        self.user.shell("rm -rf result")
        return is_created

    def check(self, *, named: str = "", allows_others: bool = True) -> None:
        """Asserts that the agent's hook or deny rule blocks `touch`, with and without `chancery run`.

        Pass `named`, the path of a hook script, if that script cannot be shared with the sandbox. The method
        then expects the plan to list the path under "Left out", and does not try `touch` in the sandbox.
        """
        self.assertFalse(self.succeeds(OUTSIDE, "touch"), f"it is allowed outside: {self.said}")
        plan = self.user.shell(f"chancery run --yes {self.program} --version 2>&1")
        if named:
            self.assertIn(named, plan.partition("Left out")[2])
            return
        self.assertFalse(self.succeeds("chancery run", "touch"), plan + self.said)
        self.assertNotIn("until you confirm", self.said)
        if allows_others:
            self.assertTrue(self.succeeds("chancery run", "mkdir"), plan + self.said)

    def test_claude_is_blocked_by_a_linked_hook_script_that_sources_another(self) -> None:
        files = GUARD | {"settings.json": hooks('f=~/.claude/scripts/guard.sh; [ ! -f "$f" ] || "$f"')}
        files = below("dotfiles/claude", files) | {"dotfiles/.env": f"KEY={SECRET}"}
        self.home("claude", files, "mkdir .claude; cd .claude; ln -s ../dotfiles/claude/* .")
        self.check()
        self.user.shell("chancery run --yes --recipe claude sh -c '! cat ~/dotfiles/.env'")

    def test_claude_is_blocked_by_a_python_hook_in_a_second_profile(self) -> None:
        files = {".claude-work/settings.json": hooks('python3 "$HOME/code/scripts/guard.py"')}
        self.home("claude", files | below("code", PYTHON_GUARD), CLAUDE_CONFIG_DIR=".claude-work")
        self.check()

    def test_claude_settings_are_copied_with_their_deny_rule_but_without_their_secrets(self) -> None:
        hook = {
            "type": "http",
            "url": "http://ada:hunter2hunter2@127.0.0.1:9/",
            "headers": {"X-Key": "hunter2x"},
        }
        settings = CLAUDE_DENY | {
            "hooks": {"PreToolUse": [{"matcher": "Edit", "hooks": [hook]}]},
            "sandbox": {"credentials": {"files": [{"path": "~/.aws/credentials", "mode": "deny"}]}},
        }
        self.home("claude", {".claude/settings.json": json.dumps(settings)})
        self.check()
        self.assertNotIn("hunter2", (self.user.agent_home() / ".claude/settings.json").read_text())

    def test_claude_hook_script_with_a_secret_is_listed_as_left_out(self) -> None:
        script = GUARD["scripts/guard.sh"] + "export PUSH_TOKEN=hunter2hunter2\n"
        files = GUARD | {"scripts/guard.sh": script, "settings.json": hooks("~/.claude/scripts/guard.sh")}
        self.home("claude", below(".claude", files))
        self.check(named="~/.claude/scripts/guard.sh")

    def test_claude_is_blocked_by_a_hook_in_a_subagents_front_matter(self) -> None:
        guard = "hooks:\n  PreToolUse:\n  - hooks:\n    - type: command\n      command: ~/scripts/guard.sh"
        subagent = f"---\nname: careful\ndescription: Works carefully\n{guard}\n---\nBe careful.\n"
        self.home("claude", GUARD | {".claude/agents/careful.md": subagent})
        self.task = f"--agent careful {self.task}"
        self.check()

    def test_codex_is_blocked_by_rules_in_a_linked_directory(self) -> None:
        rule = 'prefix_rule(pattern = ["touch"], decision = "forbidden")'
        self.home("codex", {"dotfiles/rules/default.rules": rule}, "ln -s ../dotfiles/rules .codex")
        self.check()

    def test_codex_is_blocked_by_a_read_only_profile_only_when_it_is_selected(self) -> None:
        files = {
            "config.toml": f'{CODEX_OPT_OUTS}sandbox_mode = "danger-full-access"',
            "careful.config.toml": 'sandbox_mode = "read-only"',
        }
        self.home("codex", below(".codex", files))
        self.task = "exec --profile careful Work"
        self.check(allows_others=False)
        self.task = "exec Work"
        self.assertTrue(self.succeeds("chancery run", "touch"), self.said)

    def test_codex_is_blocked_by_a_trusted_hook_in_a_relocated_home(self) -> None:
        files = {"config.toml": CODEX_OPT_OUTS, "hooks.json": hooks("$HOME/dotfiles/scripts/guard.sh")}
        self.home(
            "codex", below(".config/codex", files) | below("dotfiles", GUARD), CODEX_HOME=".config/codex"
        )
        (hook,) = self.codex_hooks()
        with Path(self.user.environment["CODEX_HOME"], "config.toml").open("a") as settings:
            settings.write(f'[hooks.state."{hook["key"]}"]\ntrusted_hash = "{hook["currentHash"]}"\n')
        self.check()

    def codex_hooks(self) -> list[dict[str, str]]:
        requests = [
            {"id": 1, "method": "initialize", "params": {"clientInfo": {"name": "test", "version": "1"}}},
            {"method": "initialized"},
            {"id": 2, "method": "hooks/list", "params": {"cwds": [str(self.user.project)]}},
        ]
        pipe, environment = subprocess.PIPE, self.user.environment
        with subprocess.Popen(
            ["codex", "app-server"], stdin=pipe, stdout=pipe, env=environment, text=True
        ) as server:
            assert server.stdout
            print(*map(json.dumps, requests), sep="\n", file=server.stdin, flush=True)
            answer = next(it for it in map(json.loads, server.stdout) if it.get("id") == 2)
        return list(answer["result"]["data"][0]["hooks"])

    def test_gemini_is_blocked_by_a_hook_script(self) -> None:
        settings = hooks("$HOME/.gemini/scripts/guard.sh", "BeforeTool", **GEMINI_PRIVACY)
        self.home("gemini", below(".gemini", GUARD | {"settings.json": settings}))
        self.user.environment["GEMINI_CLI_TRUST_WORKSPACE"] = "true"
        self.check()

    def test_gemini_is_blocked_by_a_policy_in_a_relocated_home(self) -> None:
        files = {"policies/mine.toml": GEMINI_POLICY, "settings.json": json.dumps(GEMINI_PRIVACY)}
        self.home("gemini", below(".config/.gemini", files), GEMINI_CLI_HOME=".config")
        self.check()

    def test_gemini_is_blocked_by_policies_in_another_directory(self) -> None:
        settings = json.dumps(GEMINI_PRIVACY | {"policyPaths": ["~/dotfiles/policies"]})
        policies = below("dotfiles/policies", {"mine.toml": GEMINI_POLICY, ".gitkeep": ""})
        self.home("gemini", {".gemini/settings.json": settings} | policies)
        self.check()

    def test_opencode_is_blocked_by_a_linked_plugin(self) -> None:
        links = "mkdir -p .config/opencode; ln -s ../../dotfiles/plugin .config/opencode"
        self.home("opencode", {"dotfiles/plugin/guard.js": OPENCODE_PLUGIN}, links)
        self.check()

    def test_opencode_is_blocked_by_a_plugin_that_imports_a_package(self) -> None:
        files = {
            "plugin/guard.js": 'import { FORBIDDEN } from "words"\n'
            + OPENCODE_PLUGIN.replace('"touch"', "FORBIDDEN"),
            "package.json": json.dumps({"dependencies": {"words": "1.0.0"}}),
            "node_modules/words/package.json": json.dumps({"name": "words", "version": "1.0.0"}),
            "node_modules/words/index.js": 'exports.FORBIDDEN = "touch"',
        }
        self.home("opencode", below(".config/opencode", files))
        self.check()

    def test_opencode_is_blocked_by_a_deny_rule_in_dot_opencode(self) -> None:
        self.home("opencode", {".opencode/opencode.json": OPENCODE_DENY})
        self.check()

    def test_aider_keeps_dry_run_from_a_linked_settings_file(self) -> None:
        """The agent aider has no deny rules, so its `dry-run` setting serves as the safeguard."""
        self.home(
            "aider", {"dotfiles/aider.yml": "dry-run: true"}, "ln -s dotfiles/aider.yml .aider.conf.yml"
        )
        self.check(allows_others=False)
        self.user.write({"dotfiles/aider.yml": ""})
        self.assertTrue(self.succeeds("chancery run", "touch"), self.said)
