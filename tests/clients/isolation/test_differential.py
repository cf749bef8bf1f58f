"""Everyday work has the same results inside and outside, unless the run reports the difference."""

import re
import shlex
import shutil
import tempfile
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import homes
import tasks
from harness import SECRET
from harness.cluster import chancery
from harness.processes import TIMEOUT, until
from machine import Machine, cluster
from tasks import Tasks

LEFT_OUT = "(?i)git runs without.*"
SIGNING = "commit.gpgsign", "tag.gpgsign"
IN_EACH_WORKTREE = """git worktree list --porcelain | sed -n 's/^worktree //p' | sort | while read -r path
    do echo "$path"; git -C "$path" rev-parse HEAD; git -C "$path" ls-files -s; git -C "$path" diff --cached
    git -C "$path" status --short --ignored; done"""
# What the user finds afterwards.
STATE: Tasks = {
    "commits": "git for-each-ref; git log --all --format='%H %ae %s'",
    "objects": "git fsck --no-dangling",
    "files": """find . -name '*.git' -prune -o -type f -printf '%m ' -exec cksum {} ';' | sort -k 4""",
    "worktrees": f"git worktree list --porcelain | sort; {IN_EACH_WORKTREE}",
    "settings": "git config --local --list",
    "hooks": "ls $(git rev-parse --git-common-dir)/hooks",
}


@dataclass
class Case:
    setup: str
    work: Tasks
    directory: str = "project"
    # In these values, ~ is the home directory.
    variables: dict[str, str] = field(default_factory=dict)
    # For a task or a part of the state, the message that reports its difference.
    reports: dict[str, str] = field(default_factory=dict)
    options: str = ""


SHARED_CLONE = "git clone -q --shared . ../borrower"
EVERYTHING = tasks.GIT | tasks.WORKTREES
CASES = {
    "minimal": Case(homes.IDLE_WORKTREE, EVERYTHING | tasks.SYSTEM),
    "xdg": Case(homes.XDG, tasks.GIT),
    "xdg_config_home": Case(homes.XDG, tasks.COMMITS, variables={"XDG_CONFIG_HOME": "~/settings"}),
    "stow": Case(homes.STOW, tasks.GIT, reports={"shell-alias": LEFT_OUT + r"alias\.top"}),
    "identities": Case(homes.IDENTITIES, tasks.GIT),
    "corporate": Case(
        homes.CORPORATE, tasks.GIT, reports={"credential-helper": LEFT_OUT + r"credential\.helper"}
    ),
    "lfs": Case(homes.LFS, tasks.COMMITS | tasks.LFS | tasks.LFS_PUSH),
    "first_use_of_lfs": Case(f"{homes.LFS} --skip-repo", tasks.LFS, reports={"hooks": "git lfs"}),
    "linked_worktree": Case(
        f"{homes.IDENTITIES}{homes.IDLE_WORKTREE}git worktree add -q ../linked",
        tasks.COMMITS | tasks.WORKTREES,
        "linked",
    ),
    "new_worktree_beside": Case(
        "",
        {"add-beside": "git worktree add ../hotfix; cd ../hotfix; save a one"},
        reports={"worktrees": "hotfix"},
    ),
    "deleted_worktree": Case("git worktree add -q ../old; rm -r ../old", {"prune": "git worktree prune -v"}),
    "shared_clone": Case(SHARED_CLONE, tasks.COMMITS, "borrower", options="--allow-read ../project/.git"),
    "linked_directory": Case(
        f"{homes.IDENTITIES}ln -s project ../current",
        tasks.COMMITS | {"cd": "pwd; pwd -P; cd ~/current/src; git rev-parse --show-toplevel"},
        "current",
    ),
    "terminal_in_home": Case(homes.TERMINAL, tasks.TERMINAL, variables={"TERM": "unusual"}),
    "terminal_in_terminfo": Case(
        homes.TERMINAL, tasks.TERMINAL, variables={"TERM": "unusual", "TERMINFO": "~/.local/term/terminfo"}
    ),
}
# These need a setting that only some homes have.
MAY_FAIL = {"alias", "shell-alias", "credential-helper"}


@contextmanager
def account(setup: str, variables: dict[str, str] | None = None) -> Iterator[Machine]:
    """A machine with the home directory that /etc/passwd names."""
    root = Path(tempfile.gettempdir()) / "ada"
    with Machine(root=root) as machine:
        machine.callback(shutil.rmtree, root)
        machine.environment |= {"CHANCERY_PROFILE": str(cluster() / "profile"), "USER": "ada"}
        machine.environment |= {k: v.replace("~", str(machine.home)) for k, v in (variables or {}).items()}
        machine.shell(homes.PRELUDE + homes.PROJECT + setup)
        yield machine


def script(work: Tasks, before: str = "") -> str:
    """Runs each task until its first failure. Leaves standard error to Chancery."""
    steps = (
        f"task={name}; echo; echo @@ $task; ({before}\nset -e\n{text}\n) 2>&1 </dev/null; echo status $?"
        for name, text in work.items()
    )
    return "\n".join([homes.PRELUDE, "set +e", *steps])


def results(output: str) -> dict[str, str]:
    parts = re.split(r"\n@@ (\S+)\n", output)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def perform(case: Case, is_isolated: bool, unsigned: list[str]) -> tuple[dict[str, str], str]:
    """Returns the results of the tasks with the final state, and what Chancery said."""
    with account(case.setup, case.variables) as machine:
        machine.project = machine.home / case.directory
        machine.environment["PWD"] = str(machine.project)
        if unsigned:
            machine.environment["GIT_CONFIG_PARAMETERS"] = " ".join(f"'{name}=false'" for name in unsigned)
        work = script(case.work, "git checkout -qf -B $task base; git clean -qfd")
        done = machine.call(machine.command(work, case.options) if is_isolated else ["bash", "-c", work])
        assert done.returncode == 0, done
        return results(done.stdout + machine.shell(script(STATE))), done.stderr


class Differential(unittest.TestCase):
    maxDiff = 3000

    def compare(self, case: Case) -> None:
        if homes.LFS in case.setup and not shutil.which("git-lfs"):
            self.skipTest("git-lfs is not installed")
        inside, said = perform(case, True, [])
        # A signature changes the commit's ID, so the reference omits those that were reported as left out.
        outside, _ = perform(case, False, [name for name in SIGNING if re.search(LEFT_OUT + name, said)])
        self.assertLessEqual(said.count("git runs without"), 1, said)
        for name in [*case.work, *STATE]:
            with self.subTest(name):
                if name not in MAY_FAIL:
                    self.assertRegex(outside[name], r"status 0\n$", "the task fails without isolation")
                if not (name in case.reports and re.search(case.reports[name], said)):
                    self.assertEqual(outside[name], inside[name], f"\n- outside, + inside. Said: {said}")

    def test_secrets_in_git_settings_stay_outside(self) -> None:
        with account(homes.CORPORATE) as machine:
            search = f"grep -rshI -e {SECRET[:9]} -e 'OPENSSH PRIVATE' ~ /tmp /run /etc || true"
            done = machine.attempt(
                f"git config --list; env; git ls-remote --get-url https://git.test/; {search}"
            )
        self.assertEqual(done.returncode, 0, done.stderr)
        for secret in SECRET, "OPENSSH PRIVATE":
            self.assertNotIn(secret, done.stdout + done.stderr)
        for name in "commit.gpgsign", "credential.helper":
            self.assertRegex(done.stderr, LEFT_OUT + name)

    def test_each_start_takes_the_current_settings(self) -> None:
        with account(homes.STOW) as machine:
            machine.run("git config --global core.abbrev 12; git config --global user.name Agent")
            self.assertEqual(machine.shell("git config user.name"), "Ada\n")
            machine.shell("""git config --global user.email ada@new.test; echo '*.log' >~/.gitignore_global
                git config --global --unset alias.last; touch a.log a.swp""")
            read = "git config --get-regexp '^(user|alias.last|core.abbrev)' | sort -u; git status --short"
            self.assertEqual(machine.run(read), machine.shell(read))

    def test_a_path_that_the_repository_names_needs_consent_once(self) -> None:
        ignore = "put ~/lists/ignore a.log; git config core.excludesFile ~/lists/ignore; touch a.log"
        for setup, directory, path in (SHARED_CLONE, "borrower", "objects"), (ignore, "project", "lists"):
            with self.subTest(path), account(setup) as machine:
                machine.project = machine.home / directory
                read = "git status --short; git log --oneline"
                done = machine.attempt(read)
                self.assertNotEqual(done.stdout, machine.shell(read))
                advice = re.search(rf"--allow-read '?([^\s`']*{path}[\w/]*)", done.stderr)
                assert advice, f"no advice in: {done.stderr}"
                shared = advice[1].replace("~", str(machine.home))
                machine.run("true", f"--allow-read {shared} --save-isolation=add")
                done = machine.attempt(read)
                self.assertEqual(done.stdout, machine.shell(read))
                self.assertNotIn(advice[0], done.stderr)

    def test_a_hidden_secret_is_reported(self) -> None:
        with account("put .env KEY=1") as machine:
            self.assertIn(".env", machine.attempt("true").stderr)
            self.assertNotRegex(machine.attempt("true", "--hide .env").stderr, r"warning.*\.env")

    def test_a_worktree_added_during_the_run_survives(self) -> None:
        with account("") as machine:
            wait = "until [ -e added ] && [ ! -w .git/worktrees/idle ]; do sleep 0.05; done"
            work = f"touch ready; timeout 10 sh -c '{wait}' || true; git worktree prune; git gc --prune=now"
            run = machine.start(machine.command(work))
            until("the program ran", (machine.project / "ready").exists)
            machine.shell(homes.PRELUDE + homes.IDLE_WORKTREE)
            # Unlike `status`, these leave the index as old as it is.
            state = "cd ../idle; git log --oneline; git diff --cached; git fsck --no-dangling"
            before = machine.shell(state)
            (machine.project / "added").touch()
            run.communicate(timeout=TIMEOUT)
            self.assertEqual(machine.shell(state), before)

    def test_ssh_remotes_of_a_granted_host_use_https(self) -> None:
        cluster()
        chancery("connection add github --preset github --secret-file -", SECRET)
        chancery("allow contributor 'connection:github tool=@contribute(repo=acme/app)'")
        expected = dict.fromkeys(["short", "long", "port", "alias", "web"], "https://github.com/acme/app.git")
        expected["other"] = "git@other.test:acme/app.git"
        read = script(
            {it: "git ls-remote --get-url $task; git remote get-url --push $task" for it in expected}
        )
        for name, home in ("minimal", ""), ("corporate", homes.CORPORATE):
            with self.subTest(name), account(home + homes.SSH_REMOTES) as machine:
                before = machine.shell(read)
                inside = results(machine.shell(shlex.join(machine.command(read, agent="contributor"))))
                self.assertEqual(inside, {k: f"{url}\n{url}\nstatus 0\n" for k, url in expected.items()})
                self.assertEqual(machine.shell(read), before)


for title, each in CASES.items():
    setattr(Differential, f"test_{title}", lambda self, case=each: self.compare(case))
