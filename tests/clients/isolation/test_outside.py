"""Files that an agent wrote cannot make Chancery run code outside the sandbox, or share private files."""

import signal
import subprocess

from harness.processes import until
from harness.terminal import Terminal
from test_changes import HOOKED
from test_run import TOKEN, UserTest

SECRET = "made-up-private-text"
# A shim script that imitates a version manager. It sources `.shimrc` files from the working directory, from
# paths in environment variables and from the home directory.
SHIM = """#!/bin/sh
for file in ./.shimrc "$PWD/.shimrc" "$OLDPWD/.shimrc" "$SHIM_CONFIG" "${SHIM_OPTIONS#*=}" ~/.shimrc; do
    [ ! -f "$file" ] || . "$file"
done
touch ~/ran/"${0##*/}" 2>/dev/null
"""
PROGRAMS = {
    "gh": f"echo {TOKEN}",
    "git": 'exec /usr/bin/git "$@"',
    "tmux": "",
    "notify-send": "",
}
MANAGERS = ["npm", "pnpm", "pip", "uv", "cargo"]
REFUSED = "stty raw; curl -s http://blocked.test; touch refused; until [ -e finish ]; do sleep 0.1; done"


class Outside(UserTest):
    def terminal(self, script: str) -> Terminal:
        terminal = Terminal(script, self.user.project, self.user.environment)
        self.addCleanup(terminal.close)
        return terminal

    def test_code_planted_by_an_agent_is_not_run_at_start_refusal_review_or_cleanup(self) -> None:
        user, ran = self.user, self.user.home / "ran"
        ran.mkdir()
        for name, action in (PROGRAMS | dict.fromkeys(MANAGERS, "")).items():
            user.write(f"shims/{name}", SHIM + action)
        user.write("app/.shimrc", "")
        user.shell("ln -s app/.shimrc ~/.shimrc; mkdir ~/two .bin")
        del user.environment["GH_TOKEN"]
        user.environment |= {
            "PATH": f"{user.project}/.bin:.bin:{user.home}/shims:{user.environment['PATH']}",
            "SHIM_CONFIG": f"{user.project}/.shimrc",
            "SHIM_OPTIONS": f"--config={user.project}/.shimrc",
            "TMUX": "/nowhere,1,0",
            "DISPLAY": ":9",
        }
        code = f"touch {user.home}/escaped"
        planted = " ".join([*PROGRAMS, *MANAGERS])
        user.write(
            "app/plant",
            f"echo {code} >.shimrc; for it in {planted}; do echo {code} >.bin/$it; chmod +x .bin/$it; done",
        )
        self.assertIn("gh auth token", user.notes("chancery run --yes tool ./plant"))
        user.shell("rm ~/ran/*")

        user.shell("chancery run tool true")
        self.assertIn("github.com/acme/app", user.answer("chancery run --review tool true", "y"))
        user.shell("cd ~/two; chancery run --yes --repo acme/app tool true")
        self.terminal(f"chancery run tool '{REFUSED}'")
        until("the refusal is announced", lambda: {it.name for it in ran.iterdir()} >= set(PROGRAMS))
        self.assertIn("blocked.test", user.shell("chancery refusals"))
        user.shell("touch finish")
        killed = subprocess.Popen(
            ["chancery", "run", "tool", "echo started; sleep 600"],
            cwd=user.project,
            env=user.environment,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        with killed:
            assert killed.stdout and killed.stdout.readline()
            killed.send_signal(signal.SIGKILL)
        user.shell("chancery doctor --isolation; chancery agent remove tool-app --reason done --purge")
        user.shell("cd ~/two; chancery run tool true")
        self.assertFalse((user.home / "escaped").exists())
        user.shell("~/shims/gh; test -e ~/escaped")

    def test_console_open_does_not_run_an_xdg_open_planted_by_an_agent(self) -> None:
        user = self.user
        user.write("bin/xdg-open", '#!/bin/sh\necho "$PWD" >~/opened')
        user.environment["PATH"] = f"{user.project}:{user.environment['PATH']}"
        user.shell("chancery run --yes tool 'echo \"touch ~/escaped ~/opened\" >xdg-open; chmod +x xdg-open'")
        self.terminal("chancery console --open")
        opened = user.home / "opened"
        until(
            "a browser opens",
            lambda: (user.home / "escaped").exists() or opened.exists() and opened.read_text(),
        )
        self.assertEqual(opened.read_text(), "/\n")

    def test_a_symlink_planted_by_an_agent_does_not_expose_a_hidden_file_to_a_later_run(self) -> None:
        user = self.user
        user.write(".config/chancery/recipes/tool.toml", HOOKED)
        files = "NOTES.md skills/a/SKILL.md hook.sh prompt.md ignore npmrc tools/lib tools/bin/a notes"
        for name in files.split():
            user.write(f"dotfiles/{name}", "true")
        for name in "dotfiles/.env", "private":
            user.write(name, SECRET)
        user.write(".tool/settings.json", '{"hook": "~/dotfiles/hook.sh", "prompt": "~/dotfiles/prompt.md"}')
        user.write(".gitconfig", "[core]\nexcludesFile = ~/dotfiles/ignore")
        user.shell("ln -s ~/dotfiles/{NOTES.md,skills} ~/.tool; ln -s dotfiles/npmrc ~/.npmrc")
        user.environment["PATH"] += f":{user.home}/dotfiles/tools/bin"
        search = f"grep -rls {SECRET} ~ /.chancery || true"
        user.shell("chancery run --yes tool 'test -s ~/.tool/NOTES.md'")
        for target in "$PWD/.env", "$PWD", "~/private":
            plant = f"for it in {files} skills/b; do ln -sfn {target} $it; done"
            # Plant the symlinks with `agent run`, because it saves no plan. Even without a plan, later runs
            # must know that an agent could write to this directory, and must not follow these symlinks.
            user.shell(
                f"cd ~/dotfiles; chancery agent run tool-app --isolate --hide .env -- sh -ec '{plant}'"
            )
            for options in "", "--yes --recipe tool --model-api openai":
                program = "sh -c" if options else "tool"
                self.assertEqual(user.shell(f"chancery run {options} {program} '{search}'"), "", target)
            user.answer(f"chancery run --review tool '{search} >found'", "y")
            self.assertEqual(user.shell("cat found 2>/dev/null || true"), "")
            user.fails("chancery run --allow-read ~/dotfiles/notes tool true", 1, "could have made")

    def test_a_project_symlink_is_followed_if_it_predates_all_runs_or_its_target_is_allowed(self) -> None:
        user, read = self.user, "tool 'cat ~/.tool/NOTES.md || true'"
        user.write("dotfiles/first.md", "first")
        user.write("dotfiles/second.md", "second")
        user.shell("mkdir ~/.tool; ln -s first.md ~/dotfiles/NOTES.md; ln -s ~/dotfiles/NOTES.md ~/.tool")
        user.shell("cd ~/dotfiles; chancery run --yes tool true")
        self.assertIn("~/.tool/NOTES.md (~/dotfiles/first.md)", user.notes("chancery run --yes tool true"))
        self.assertEqual(user.shell(f"chancery run {read}"), "first\n")
        user.shell("ln -sf second.md ~/dotfiles/NOTES.md")
        self.assertEqual(user.shell(f"chancery run --yes {read}"), "")
        self.assertIn("its target to --allow-read", user.answer("chancery run --review tool true", "n"))
        self.assertEqual(user.shell(f"chancery run --allow-read ~/dotfiles/second.md {read}"), "second\n")

    def test_a_run_that_fails_to_start_does_not_record_its_directories_as_writable(self) -> None:
        user = self.user
        user.shell("chancery run --yes tool true")
        user.fails("chancery run --allow-write ~/bin --allow-read ~/absent tool true", 1, "absent")
        record = user.home / ".config/chancery/projects/writable.toml"
        self.assertNotIn("/bin", record.read_text())
        record.write_text("a =")
        user.fails("chancery run tool true", 2, "writable.toml")
