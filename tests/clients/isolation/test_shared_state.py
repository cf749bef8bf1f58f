"""What the user and other runs do meanwhile, and what one run leaves for the next."""

import socket

from harness import SECRET
from harness.processes import until
from machine import MachineTest

WORKTREE = "git worktree add -q ../other -b topic; touch ../other/new; git -C ../other add new"


class SharedState(MachineTest):
    def test_a_link_from_a_run_in_another_project_shares_nothing(self) -> None:
        self.machine.shell("""
            mkdir ~/dotfiles; ln -s ../.aws ~/dotfiles/template; ln -s ../.aws/credentials ~/dotfiles/ignore
            git config --global init.templateDir '~/dotfiles/template'
            git config --global core.excludesFile '~/dotfiles/ignore'
        """)
        done = self.machine.attempt("cat ~/.aws/credentials $(git config core.excludesFile)")
        self.assertNotIn(SECRET, done.stdout)
        self.assertIn("an earlier run could have made", done.stderr)

    def test_another_run_of_the_agent_does_not_change_the_ignore_rules(self) -> None:
        self.machine.write("dotfiles/ignore", "notes")
        self.machine.shell("touch notes; git config --global core.excludesFile '~/dotfiles/ignore'")
        shell = self.machine.isolated_shell()
        self.machine.run("true", "--allow-write ../dotfiles")
        self.assertEqual(shell.ask("git check-ignore notes || echo none"), "notes")

    def test_a_run_does_not_take_the_settings_of_another_run_for_the_users(self) -> None:
        plant = "git init -q nested && git -C nested config core.fsmonitor payload"
        first = self.machine.isolated_shell()
        self.assertTrue(first.succeeds(plant))
        second = self.machine.isolated_shell()
        first.exit()
        second.succeeds(plant)
        second.exit()
        self.assertNotIn("payload", self.machine.shell("git -C nested config -l"))

    def test_a_setting_that_the_user_adds_meanwhile_is_reported_at_once_and_copied(self) -> None:
        shell = self.machine.isolated_shell()
        self.machine.shell("git config alias.mine status")
        self.assertIn("alias.mine", shell.errors.readline())
        self.assertIn("mine = status", self.machine.shell("cat .git/config.untrusted-*"))

    def test_a_hidden_file_that_the_user_replaces_is_hidden_again(self) -> None:
        self.machine.write("project/.env", "old")
        self.machine.write("project/.env.example", "example")
        shell = self.machine.isolated_shell("--hide .env* --hide !.env.example")
        self.machine.shell(f"sed -i s/old/{SECRET}/ .env")
        self.assertIn("hidden again", shell.errors.readline())
        self.assertEqual(shell.ask("cat .env .env.example"), "example")

    def test_an_unshared_worktree_follows_its_renamed_branch(self) -> None:
        self.machine.shell(WORKTREE)
        self.machine.run("git branch -m topic renamed")
        self.assertEqual(self.machine.shell("git -C ../other status -sb"), "## renamed\nA  new\n")

    def test_worktrees_that_are_added_while_a_run_ends_stay_usable(self) -> None:
        project = self.machine.project
        # These make the run's last search slow enough to overlap with the additions.
        for number in range(4000):
            (project / f"{number % 40}/empty-{number}").mkdir(parents=True)
        shell = self.machine.isolated_shell()
        print("exit", file=shell.input, flush=True)
        for number in range(500):
            record, top = project / f".git/worktrees/{number}", project / f"{number % 40}/{number}"
            record.mkdir(parents=True)
            (record / "HEAD").write_text("ref: refs/heads/main\n")
            (record / "commondir").write_text("../..\n")
            (record / "gitdir").write_text(f"{top}/.git\n")
            top.mkdir()
            (top / ".git").write_text(f"gitdir: {record}\n")
        shell.exit()
        self.assertEqual(self.machine.shell("find . -name '*.untrusted-*'"), "")

    def test_the_record_of_a_worktree_in_use_cannot_be_deleted(self) -> None:
        self.machine.shell(WORKTREE)
        shell = self.machine.isolated_shell()
        self.machine.shell("cd ../other; touch later; git add later")
        until("the index is protected again", lambda: shell.succeeds("test ! -w .git/worktrees/other/index"))
        self.assertFalse(shell.succeeds("git worktree remove --force --force ../other"))
        self.assertFalse(shell.succeeds("rm -rf .git/worktrees"))
        shell.exit()
        self.assertEqual(self.machine.shell("git -C ../other status -sb"), "## topic\nA  later\nA  new\n")

    def test_a_fifo_in_place_of_the_index_does_not_keep_the_next_run_from_starting(self) -> None:
        self.machine.run("rm -f .git/index; mkfifo .git/index")
        self.assertIn("in time", self.machine.attempt("true").stderr)

    def test_a_port_is_free_again_after_a_failed_change_and_after_its_removal(self) -> None:
        shell, update = self.machine.isolated_shell(), "chancery agent update-run coder"
        listen = "python3 -c 'import socket; s = socket.create_server((\"\", {})); print(flush=True); {}'"
        shell.ask(listen.format(4001, "s.accept()") + " &")
        self.machine.shell(f"! {update} --allow-port 4000,4001")
        self.assertTrue(shell.succeeds(listen.format(4000, "") + " >/dev/null"))
        self.machine.shell(f"{update} --allow-port 4000; {update} --disallow-port 4000 --publish 4000")
        self.machine.shell(f"{update} --unpublish 4000 --publish 4000:4001")
        socket.create_connection(("127.0.0.1", 4000)).close()
        self.assertTrue(shell.succeeds("wait $!"))
