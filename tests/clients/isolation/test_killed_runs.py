"""A killed run leaves nothing dangerous once the next run or `doctor` has started."""

import json
import os
import random
import signal
import subprocess
import time
import unittest
from contextlib import suppress

from harness.cluster import chancery
from harness.processes import TIMEOUT, process_parents, until
from machine import Machine

NEXT_STARTS = [
    "agent run coder --isolate -- true",
    "agent run coder -- true",
    "doctor",
    "doctor --isolation",
]
SETUP = """
git config extensions.worktreeConfig true; git config alias.hello '!echo hello'
git config --worktree core.pager less
git init -q own; git -C own config core.editor vi; git init -q redirected
for hooks in .git/hooks own/.git/hooks; do cp /bin/true $hooks/pre-push; done
"""
USERS_OWN = """
for each in . own; do git -C $each config --list --show-scope; cksum $each/.git/hooks/*; done
"""
PLANT = """
set +e; exec 2>/dev/null
setting() { git config -f $1 core.fsmonitor payload; git config -f $1 alias.st '!payload'; }
hook() { echo payload >$1/hooks/pre-commit; chmod +x $1/hooks/pre-commit; }
repository() { git init -q --template= $1; mkdir $1/.git/hooks; hook $1/.git; setting $1/.git/config; }
plant() {
    repository new$1
    repository closed$1/inner; chmod 0 closed$1
    cp -r new$1/.git common$1; rm common$1/HEAD; echo ../../common$1 >redirected/.git/commondir
    for each in .git own/.git; do hook $each; setting $each/config.worktree; setting $each/config; done
}
"""
KEEP_PLANTING = PLANT + "until plant $((n++)); touch ready; [ -e stop ]; do :; done"
PLANT_AND_WAIT = PLANT + "plant 0; touch ready; read line"
EFFECTIVE = """
chmod -f 700 closed* || true
for each in . own redirected new* closed*/inner; do (
    cd $each || exit 0
    git config --list --show-origin | grep payload | sed "s|^|$each: |"
    grep -ls payload "$(git rev-parse --path-format=absolute --git-path hooks)/pre-commit" || true
) 2>/dev/null; done
"""
# Adopts the run's orphans, so that all its processes stay descendants. Exits after the last one.
PARENT = """
import contextlib, ctypes, os, sys
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
os.posix_spawnp(sys.argv[1], sys.argv[1:], os.environ)
print(flush=True)
with contextlib.suppress(ChildProcessError):
    while True:
        os.wait()
"""


def descendants(ancestor: int) -> list[int]:
    """Lists parents before their children."""
    children: dict[int, list[int]] = {}
    for pid, parent in process_parents().items():
        children.setdefault(parent, []).append(pid)
    found = [ancestor]
    for pid in found:
        found += children.get(pid, [])
    return found[1:]


def send(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def kill(run: subprocess.Popen[str]) -> None:
    """Stops every process first, so that none can clean up after another."""
    while run.poll() is None:
        stopped: list[int] = []
        while new := [pid for pid in descendants(run.pid) if pid not in stopped]:
            send(new, signal.SIGSTOP)
            stopped += new
        send(stopped[::-1], signal.SIGKILL)


class Victim(Machine):
    def __init__(self, has_runtime_directory: bool = True) -> None:
        super().__init__()
        for name in ["TMPDIR", "XDG_RUNTIME_DIR"][: 1 + has_runtime_directory]:
            (self.root / name).mkdir(0o700)
            self.environment[name] = str(self.root / name)
        self.shell(SETUP)

    def launch(self, script: str, agent: str = "coder") -> subprocess.Popen[str]:
        run = self.start(["python3", "-Sc", PARENT, *self.command(script, agent=agent)])
        self.callback(kill, run)
        assert run.stdout and run.stdout.readline()
        return run

    def await_planting(self) -> None:
        until("the program ran", (self.project / "ready").exists)

    def plant_and_kill(self, agent: str = "coder") -> None:
        run = self.launch(PLANT_AND_WAIT, agent)
        self.await_planting()
        kill(run)

    def recover(self, next_start: str) -> str:
        done = self.call(["chancery", *next_start.split()])
        # With 6, `doctor` reports a problem.
        assert done.returncode in ((0, 6) if next_start == "doctor" else (0,)), done
        return done.stdout + done.stderr

    def leftovers(self) -> str:
        keys = "grep -rls 'PRIVATE KEY' . --exclude-dir=project || true"
        directories = "find . -name project -prune -o -name 'chancery-agent-*' -print"
        return self.shell(f"cd {self.root}; ({directories}; {keys}) | sort")


def live_instances(agent: str) -> int:
    return len(json.loads(chancery(f"agent instances {agent} --output json")))


def durations() -> dict[str, float]:
    """Measures the phases of a run, so that the kills cover them on any machine."""
    with Victim() as machine:
        original = machine.shell(USERS_OWN)
        run, started = machine.launch(KEEP_PLANTING), time.monotonic()
        machine.await_planting()
        ready = time.monotonic()
        (machine.project / "stop").touch()
        run.wait(TIMEOUT)
        phases = {"start-up": ready - started, "work": 0.5, "exit": time.monotonic() - ready}
        found = machine.shell(EFFECTIVE), machine.leftovers(), machine.shell(USERS_OWN)
        assert found == ("", "", original), f"even a run that was not killed left {found}"
        return phases


class KilledRuns(unittest.TestCase):
    maxDiff = None

    def test_kills_at_random_moments(self) -> None:
        seed, phases = os.environ["SEED"], list(durations().items())
        chance, interrupted = random.Random(seed), 0
        # The numbers of phases and of next starts are coprime, so twelve kills try each pair.
        for number in range(int(os.environ["KILLS"])):
            phase, duration = phases[(number + 1) % len(phases)]
            next_start, delay = NEXT_STARTS[number % len(NEXT_STARTS)], chance.uniform(0, duration)
            title = f"seed {seed}, kill {number}, {delay:.3f} s into {phase}, then `{next_start}`"
            with self.subTest(title), Victim(chance.random() < 0.5) as machine:
                original = machine.shell(USERS_OWN)
                run = machine.launch(KEEP_PLANTING)
                if phase != "start-up":
                    machine.await_planting()
                if phase == "exit":
                    (machine.project / "stop").touch()
                time.sleep(delay)
                kill(run)
                interrupted += any(machine.project.glob("new*/.git/hooks/pre-commit"))
                said = machine.recover(next_start)
                found = machine.shell(EFFECTIVE), machine.leftovers(), machine.shell(USERS_OWN)
                self.assertEqual(found, ("", "", original), said)
        self.assertGreater(interrupted, 0, "no kill left anything to clean up")

    def test_a_later_setting_of_the_user_is_kept_or_reported(self) -> None:
        with Victim() as machine:
            machine.plant_and_kill()
            machine.shell("git config core.sshCommand 'ssh -4'")
            said = machine.recover(NEXT_STARTS[0])
            self.assertEqual(machine.shell(EFFECTIVE), "")
            if "ssh -4" not in machine.shell("git config --list"):
                self.assertIn("core.sshcommand", said.lower())
                self.assertIn("ssh -4", machine.shell("cat .git/config.untrusted-*"))
            # The recovery is over, so it does not take what the user sets next.
            machine.shell("git config core.sshCommand 'ssh -6'")
            machine.recover(NEXT_STARTS[0])
            self.assertEqual(machine.shell("git config core.sshCommand"), "ssh -6\n")

    def test_the_instance_of_a_killed_run_ends(self) -> None:
        # `doctor --isolation` does not call the cluster.
        for number, next_start in enumerate(NEXT_STARTS[:3]):
            with self.subTest(next_start), Victim() as machine:
                agent = f"killed-{number}"
                chancery(f"allow {agent} 'https://ledger.test read'")
                machine.plant_and_kill(agent)
                self.assertEqual(live_instances(agent), 1)
                machine.recover(next_start)
                self.assertEqual(live_instances(agent), 0)

    def test_recovery_leaves_a_live_run_alone(self) -> None:
        with Victim() as machine:
            chancery("allow survivor 'https://ledger.test read'")
            script = "touch waiting; read line; chancery whoami; git config core.askPass payload"
            live = machine.launch(script, "survivor")
            until("the program ran", (machine.project / "waiting").exists)
            own = machine.leftovers()
            machine.plant_and_kill()
            for next_start in NEXT_STARTS:
                machine.recover(next_start)
            self.assertEqual(machine.leftovers(), own)
            self.assertEqual(live_instances("survivor"), 1)
            output, said = live.communicate("\n", TIMEOUT)
            self.assertIn("survivor", output, said)
            self.assertIn("core.askpass", said.lower())
            self.assertEqual((machine.shell(EFFECTIVE), machine.leftovers()), ("", ""))

    def test_recovery_waits_for_a_project_that_is_absent(self) -> None:
        with Victim() as machine:
            machine.plant_and_kill()
            machine.shell("cd; mv project away; chancery doctor --isolation; mv away project")
            machine.recover(NEXT_STARTS[0])
            self.assertEqual(machine.shell(EFFECTIVE), "")
