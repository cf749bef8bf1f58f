"""What must keep working inside, and how a run fails."""

import os
import shlex
import signal
import termios
import unittest
from pathlib import Path

from harness.processes import TIMEOUT, until
from machine import MachineTest, Terminal

HUSKY = Path(os.environ["TOOLS"], "node/node_modules/husky")
INTERACTIVE = """
import os, select, signal, sys
signal.signal(signal.SIGINT, lambda *_: os.write(1, b"interrupted"))
signal.signal(signal.SIGWINCH, lambda *_: os.write(1, b"columns %d" % os.get_terminal_size().columns))
print("ready", os.ttyname(0), file=open("/dev/tty", "w"), flush=True)
while True:
    # Python runs a handler only when a system call returns.
    if not select.select([0], [], [], 0.1)[0]:
        continue
    line = sys.stdin.readline() or sys.exit()
    if line == "suspend\\n":
        os.kill(0, signal.SIGTSTP)
    print(line.upper())
"""


class Processes(MachineTest):
    def test_the_run_ends_like_the_program(self) -> None:
        for script, code in ("exit 7", 7), ("exit 143", 143), ("kill $$", -15), ("kill -9 $$", -9):
            self.assertEqual(self.machine.attempt(script).returncode, code)

    def test_signals_arrive_and_nothing_outlives_the_run(self) -> None:
        for sent, code in (signal.SIGTERM, 5), (signal.SIGINT, 5), (signal.SIGKILL, -9):
            script = f"trap 'exit 5' TERM INT; setsid sleep 600 & touch {sent.name}; wait"
            run = self.machine.start(self.machine.command(script))
            until("the program ran", (self.machine.project / sent.name).exists)
            run.send_signal(sent)
            # A surviving `sleep` would keep the pipes open.
            run.communicate(timeout=TIMEOUT)
            self.assertEqual(run.returncode, code)

    def test_orphans_are_reaped(self) -> None:
        self.machine.run("pid=$(sleep 600 >&2 & echo $!); kill $pid; while [ -e /proc/$pid ]; do :; done")

    def test_job_control(self) -> None:
        terminal = Terminal(self.machine)
        self.machine.write("project/program.py", INTERACTIVE)
        terminal.type(shlex.join(self.machine.command("exec python3 program.py")) + "\n", "ready /dev/")
        terminal.type("\x03", "interrupted")
        termios.tcsetwinsize(terminal.master, (30, 99))
        self.assertNotIn("interrupted", terminal.type("", "columns 99"))
        for keys in "\x1a", "suspend\n":
            self.assertIn("Stopped", terminal.type(keys, "outside> "))
            self.assertNotIn("interrupted", terminal.type("fg\nhello\n", "HELLO"))
        terminal.type("\x04", "outside> ")
        terminal.type("echo code $?\n", "code 0")

    def test_a_shell_inside_has_job_control_and_gives_the_terminal_back(self) -> None:
        terminal = Terminal(self.machine)
        for shell in "sh", "bash --norc":
            script = f"chancery agent run coder --isolate -- {shell}; echo code $?; head -n 1"
            terminal.type(f"sh -c '{script}'\n", "$ ")
            terminal.type("sh -c 'echo running; exec sleep 600'\n", "running\r\n")
            terminal.type("\x1a", "Stopped")
            terminal.type("kill -9 %1; fg; exit 4\n", "code 4")
            terminal.type("hello\n", "hello\r\noutside> ")

    def test_a_nested_sandbox_starts(self) -> None:
        self.machine.run("unshare --map-root-user --mount --net --pid --fork mount -n -t tmpfs none /tmp")

    def test_a_refusal_by_the_kernel_fails_with_the_remedy(self) -> None:
        # The limit belongs to the user namespace that this test creates.
        limited = ["unshare", "-r", "sh", "-ec", 'echo 0 >/proc/sys/user/max_user_namespaces; "$@"', "sh"]
        for command in self.machine.command("echo started"), ["chancery", "doctor", "--isolation"]:
            done = self.machine.call(limited + command)
            self.assertEqual((done.returncode > 0, done.stdout), (True, ""))
            self.assertRegex(done.stderr, r"(?s)ISOLATION_UNAVAILABLE.*user\.max_user_namespaces")


class Files(MachineTest):
    def test_the_system_is_read_only_even_for_root(self) -> None:
        paths = "/ /usr /etc /etc/hosts /sys/kernel /proc/sys/kernel/core_pattern $CHANCERY_PROFILE"
        self.assertEqual(self.machine.run(f"find {paths} -maxdepth 0 -writable; test ! -s /etc/shadow"), "")

    def test_each_agent_keeps_its_own_home(self) -> None:
        self.machine.run("echo kept >~/note; touch /tmp/note; chancery whoami")
        self.assertEqual(self.machine.run("cat ~/note; test ! -e /tmp/note"), "kept\n")
        self.machine.shell(shlex.join(self.machine.command("test ! -e ~/note", agent="other")))
        self.assertEqual(self.machine.run("find ~/.local -name note", "--allow-read ../.local"), "")

    def test_toolchains_start_without_the_credentials_beside_them(self) -> None:
        self.machine.write(".cargo/bin/build", "#!/bin/sh\ncat ~/.rustup/toolchains/name")
        self.machine.write(".rustup/toolchains/name", "stable")
        self.machine.write(".local/share/tool/bin/tool", "#!/bin/sh\ncat ~/.local/share/tool/lib/name")
        self.machine.write(".local/share/tool/lib/name", "tool")
        self.machine.write(".cargo/credentials.toml", "secret")
        self.machine.write(".local/share/keyrings/credentials", "secret")
        self.machine.shell("mkdir ~/.local/bin; ln -s ../share/tool/bin/tool ~/.local/bin")
        # What an earlier run left in its home does not redirect a mount.
        self.machine.run("ln -s project ~/.cargo")
        self.machine.environment["PATH"] += ":~/.cargo/bin:~/.local/bin:~".replace(
            "~", str(self.machine.home)
        )
        script = "build; tool; find ~ -name 'credentials*'; test ! -w ~/.cargo/bin; test ! -e bin"
        self.assertEqual(self.machine.run(script), "stable\ntool\n")

    def test_named_paths_and_variables_are_shared(self) -> None:
        self.machine.write("data/input", "one")
        self.machine.write("data/out/result", "")
        self.machine.environment["WORD"] = "two"
        options = "--allow-read ../data --allow-write ../data/out --allow-env WORD"
        self.machine.run("echo $(cat ~/data/input) $WORD >~/data/out/result", options)
        self.assertEqual(self.machine.shell("cat ~/data/out/result"), "one two\n")

    def test_dangerous_and_missing_paths_are_refused(self) -> None:
        self.machine.shell("ln -s ~/.aws link")
        for path in "..", "cluster/profile", "link", "missing":
            done = self.machine.call(self.machine.command("echo started", f"--allow-read {path}"))
            self.assertEqual(done.stdout, "")
            self.assertIn("cannot isolate", done.stderr)

    def test_ordinary_git_work_is_kept(self) -> None:
        self.machine.shell("git config alias.hello '!echo hello'")
        done = self.machine.attempt("""
            git switch -c topic; touch a; git add a; git mv a cluster/a; git commit -m second
            git init -b main --bare remote.git
            git remote add origin $PWD/remote.git; git push -u origin main topic
            git -c protocol.file.allow=always submodule add $PWD/remote.git lib; git commit -m third
            git worktree add linked; git clone . clone; git rebase -f main; git gc
        """)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertNotIn("(warning", done.stderr)
        script = "git hello; git config branch.topic.remote; git -C lib log --format=%an"
        self.assertEqual(self.machine.shell(script), "hello\norigin\nAda\n")
        self.machine.run("rm -rf clone; git worktree remove --force linked")

    def test_a_directory_that_resembles_a_repository_is_left_alone(self) -> None:
        self.machine.run("mkdir -p src/{objects,refs,config,hooks/useState}")
        self.machine.shell("test -d src/config; test -d src/hooks")

    def test_a_saved_instance_does_not_expose_a_profile_below_it(self) -> None:
        self.machine.run("chancery whoami; test ! -e cluster/profile/identity.key", "--dir cluster")

    def test_generated_hooks_can_be_rewritten_but_only_inside(self) -> None:
        self.machine.write("project/.husky/_/.gitignore", "*")
        self.machine.write("project/.husky/_/pre-commit", "echo old")
        self.machine.shell("git config core.hooksPath .husky/_")
        done = self.machine.attempt("cd .husky/_; ./pre-commit && echo echo new >pre-commit")
        self.assertIn("discarded the new or changed hooks", done.stderr)
        self.assertEqual(self.machine.shell(".husky/_/pre-commit"), "old\n")

    @unittest.skipUnless(HUSKY.exists(), "install.sh installs it")
    def test_husky_hooks_work_in_the_sandbox_without_a_warning(self) -> None:
        self.machine.shell(f"cp -R {HUSKY} husky; node husky/bin.js; echo 'touch checked' >.husky/pre-commit")
        done = self.machine.attempt("node husky/bin.js; git commit -q --allow-empty -m second; rm checked")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertNotIn("warning", done.stderr)
        self.machine.shell("git commit -q --allow-empty -m third; rm checked")

    def test_what_stays_exposed_is_reported(self) -> None:
        self.machine.shell("git remote add origin https://ada:password@git.test/a")
        refused = self.machine.call(self.machine.command("cat .git/config"))
        self.assertEqual(refused.stdout, "")
        self.assertRegex(refused.stderr, r"--allow-write \S*\.git/config")
        options = "--hide .evn --allow-write .git/config"
        done = self.machine.attempt("git remote set-url --push origin https://other.test/a", options)
        for warning in "can read a credential", "a remote was changed", "nothing is hidden for `.evn`":
            self.assertIn(warning, done.stderr)

    def test_git_settings_that_cannot_be_read_refuse_the_run(self) -> None:
        self.machine.shell("echo '[core] hooksPath = hooks' >>.git/config")
        refused = self.machine.call(self.machine.command("echo started"))
        self.assertEqual(refused.stdout, "")
        self.assertIn("cannot be protected", refused.stderr)

    def test_git_works_in_a_linked_worktree(self) -> None:
        self.machine.shell("git worktree add ../linked")
        self.machine.project = self.machine.home / "linked"
        self.machine.run("git commit --allow-empty -m second; test ! -w ../project/.git/hooks")

    def test_a_git_setting_is_removed_during_the_run_and_reported(self) -> None:
        script = "git config core.pager evil; while git config core.pager; do sleep 0.05; done"
        self.assertIn("core.pager", self.machine.attempt(script).stderr)
