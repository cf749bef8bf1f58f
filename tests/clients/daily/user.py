"""A developer with a new home directory, a clone of acme/app and terminals."""

import contextlib
import json
import os
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path

from agents import AGENTS, own_recipes
from harness import SECRET
from harness.processes import eventually, process_parents, until
from harness.terminal import Terminal

CONFIRMATION = "Continue? [y/N]"
# The user has turned telemetry off. Codex and Gemini CLI have no variable for that.
OPT_OUTS = {
    "DO_NOT_TRACK": "1",
    "DISABLE_TELEMETRY": "1",
    "DISABLE_ERROR_REPORTING": "1",
    "AIDER_ANALYTICS": "false",
    "GH_TELEMETRY": "0",
    "AWS_EC2_METADATA_DISABLED": "true",
    "METADATA_SERVER_DETECTION": "none",
}
# No library may look for a cloud's metadata server. The built-in recipes see to that by themselves.
METADATA_OPTIONS = "--allow-env AWS_EC2_METADATA_DISABLED,METADATA_SERVER_DETECTION"
OPT_OUT_FILES = {
    "codex": {".codex/config.toml": "analytics.enabled = false\nfeedback.enabled = false\n"},
    "gemini": {".gemini/settings.json": '{"privacy": {"usageStatisticsEnabled": false}}'},
    "qwen": {".qwen/settings.json": '{"privacy": {"usageStatisticsEnabled": false}}'},
}


class User:
    def __init__(self, test: unittest.TestCase, program: str) -> None:
        assert os.getuid(), "the user must not be root"
        self.test, self.agent = test, f"{program}-app"
        self.home = Path(tempfile.mkdtemp(prefix="home.", dir=Path.cwd()))
        self.project = self.home / "app"
        self.environment = OPT_OUTS | {
            "HOME": str(self.home),
            "PATH": os.environ["PATH"],
            "LANG": "C.UTF-8",
            "SHELL": "/bin/bash",
            "TMPDIR": os.environ["TMPDIR"],
            "SSL_CERT_FILE": str(Path("ca.pem").resolve()),
            "GH_TOKEN": SECRET,
            AGENTS[program].key_variable: SECRET,
        }
        self.write({".gitconfig": "[user]\nname = Ada\nemail = ada@example.com\n"})
        self.write(OPT_OUT_FILES.get(program, {}))
        self.write(own_recipes(program))
        origin = Path("data/gitea-repositories/acme/app.git").resolve()
        self.shell(f"git clone -q {origin} app", self.home)
        self.shell("git remote set-url origin https://github.com/acme/app.git")
        self._servers = set(process_parents())
        test.addCleanup(self.kill_everything)

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.home / name).parent.mkdir(parents=True, exist_ok=True)
            (self.home / name).write_text(text)

    def shell(self, command: str, directory: Path | None = None) -> str:
        done = subprocess.run(
            ["sh", "-c", command],
            cwd=directory or self.project,
            env=self.environment,
            input="",
            capture_output=True,
            text=True,
        )
        self.test.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def type(self, command: str, *, confirms: bool) -> None:
        """Opens a new terminal, and runs the command in the project."""
        self.terminal = Terminal(f"exec {command}", self.project, self.environment)
        self.test.addCleanup(self.terminal.close)
        self._read = 0
        if confirms:
            self.expect(CONFIRMATION)
            self.terminal.press("y\n")

    def screen(self) -> str:
        return " ".join(self.terminal.text().split())[-3000:]

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        eventually(lambda: condition() or self.terminal.has_exited())
        self.test.assertTrue(condition(), f"{what}: {self.screen()}")

    def expect(self, words: str, pressing: str = "") -> None:
        """Waits for words after those expected before. Keys are repeated: programs ignore early ones."""
        words, pressed = words.replace(" ", ""), 0.0

        def is_shown() -> bool:
            nonlocal pressed
            if words in "".join(self.terminal.text().split())[self._read :]:
                return True
            if pressing and time.monotonic() > pressed + 1 and not self.terminal.has_exited():
                self.terminal.press(pressing)
                pressed = time.monotonic()
            return False

        self.wait(f"the user does not see `{words}`", is_shown)
        self._read = "".join(self.terminal.text().split()).index(words, self._read) + len(words)

    def exit_code(self) -> int:
        self.wait("it does not exit", self.terminal.has_exited)
        return self.terminal.process.returncode

    def calls(self, outcome: str) -> list[str]:
        calls = self.shell(f"chancery calls {self.agent} --outcome {outcome} --each --output json")
        return [f"{it['host']} {it['action']}" for it in json.loads(calls)]

    def wait_for_call(self, operation: str, times: int) -> None:
        """Waits until the gateway has reported the call, and with it those before."""
        until(
            f"{operation} is recorded", lambda: sum(operation in it for it in self.calls("accepted")) >= times
        )

    def agent_home(self) -> Path:
        (home,) = self.home.glob(f".local/state/chancery/homes/*+{self.agent}/")
        return home

    def kill_everything(self) -> None:
        """Kills every process that the user has started, as a power failure would."""

        def are_all_gone() -> bool:
            servers = self._servers - {1, os.getpid()}
            own = [
                pid
                for pid, parent in process_parents().items()
                if not {pid} & self._servers and parent not in servers
            ]
            for pid in own:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not own

        until("the user's processes have ended", are_all_gone)
