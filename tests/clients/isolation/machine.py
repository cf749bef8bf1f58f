"""A user's home directory, project and terminal, all made for one test."""

import atexit
import functools
import os
import select
import shutil
import subprocess
import tempfile
import unittest
from contextlib import ExitStack, chdir
from pathlib import Path

from harness import SECRET
from harness.cluster import chancery, start_cluster, stop_cluster
from harness.processes import TIMEOUT


@functools.cache
def cluster() -> Path:
    """Starts the node and the gateway that all tests share."""
    assert "IN_TEST_NAMESPACES" in os.environ, "start the tests with run.sh"
    directory = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, directory)
    os.environ["HOME"] = str(directory)
    with chdir(directory):
        start_cluster("--allow-network 127.0.0.1/32")
    atexit.register(stop_cluster)
    chancery("connection add openai --preset openai --secret-file -", SECRET)
    chancery("allow coder 'connection:openai GET /v1/models'")
    chancery("allow other 'https://ledger.test read'")
    return directory / "cluster"


class Shell:
    """An isolated shell that runs one command at a time."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin and process.stdout and process.stderr
        self.input, self.output, self.errors = process.stdin, process.stdout, process.stderr
        self.process = process
        assert self.succeeds("true")

    def ask(self, command: str) -> str:
        print(command, file=self.input, flush=True)
        return self.output.readline().strip()

    def succeeds(self, command: str) -> bool:
        return self.ask(f"{command} 2>/dev/null; echo $?") == "0"

    def exit(self) -> None:
        self.process.communicate(timeout=TIMEOUT)


class Machine(ExitStack):
    """A home with a git repository, which holds the operator's profile as in the README."""

    def __init__(self, is_isolated: bool = True, root: Path | None = None) -> None:
        super().__init__()
        self.is_isolated = is_isolated
        self.root = root or Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.home = self.root / "home"
        self.project = self.home / "project"
        self.descriptors: list[int] = []
        profile = shutil.copytree(cluster() / "profile", self.project / "cluster/profile")
        self.environment = {**os.environ, "HOME": str(self.home), "CHANCERY_PROFILE": str(profile)}
        self.write(".gitconfig", "[user]\nname = Ada\nemail = ada@example.org\n[init]\ndefaultBranch = main")
        self.write(".aws/credentials", SECRET)
        self.shell("git init -q; git commit -q --allow-empty -m first")

    def write(self, name: str, text: str) -> None:
        """Writes an executable file below the home directory."""
        path = self.home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
        path.chmod(0o700)

    def start(self, command: list[str]) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            command,
            cwd=self.project,
            env=self.environment,
            pass_fds=self.descriptors,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def call(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        process = self.start(command)
        output, errors = process.communicate(timeout=TIMEOUT)
        return subprocess.CompletedProcess(command, process.returncode, output, errors)

    def shell(self, script: str) -> str:
        """Runs a script as the user."""
        done = self.call(["sh", "-ec", script])
        assert done.returncode == 0, done
        return done.stdout

    def command(self, script: str, options: str = "", agent: str = "coder") -> list[str]:
        isolation = ["--isolate", *options.split()] if self.is_isolated else []
        return ["chancery", "agent", "run", agent, *isolation, "--", "bash", "-ec", script]

    def isolated_shell(self, options: str = "", agent: str = "coder") -> Shell:
        return Shell(self.start(self.command("exec bash", options, agent)))

    def attempt(self, script: str, options: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a script as the agent. The script must start, but may fail."""
        done = self.call(self.command(f"echo started; {script}", options))
        assert done.stdout.startswith("started\n"), done
        done.stdout = done.stdout.removeprefix("started\n")
        return done

    def run(self, script: str, options: str = "") -> str:
        done = self.attempt(script, options)
        assert done.returncode == 0, done
        return done.stdout


class Terminal:
    """The user's interactive shell on a new pseudo-terminal."""

    def __init__(self, machine: Machine) -> None:
        self.master, self.slave = os.openpty()
        self.unread = ""
        shell = subprocess.Popen(
            ["setsid", "--ctty", "bash", "--norc", "--noediting", "+o", "history"],
            cwd=machine.project,
            env={**machine.environment, "PS1": "outside> "},
            stdin=self.slave,
            stdout=self.slave,
            stderr=self.slave,
        )
        machine.callback(os.close, self.master)
        machine.callback(os.close, self.slave)
        machine.enter_context(shell)
        machine.callback(shell.kill)
        self.type("stty -echo; echo $((6 * 7))\n", "42\r\noutside> ")

    def type(self, keys: str, expected: str) -> str:
        """Returns the output before `expected`."""
        os.write(self.master, keys.encode())
        while expected not in self.unread:
            assert select.select([self.master], [], [], TIMEOUT)[0], (expected, self.unread)
            self.unread += os.read(self.master, 4096).decode()
        before, _, self.unread = self.unread.partition(expected)
        return before


class MachineTest(unittest.TestCase):
    def setUp(self) -> None:
        self.machine = Machine()
        self.addCleanup(self.machine.close)
