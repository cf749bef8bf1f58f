"""`chancery run`: the plan, its consent, the user's settings and the personal cluster."""

import json
import os
import re
import signal
import subprocess
import tempfile
import unittest
from contextlib import ExitStack, suppress
from pathlib import Path

from harness.processes import TIMEOUT, process_parents, until
from harness.terminal import Terminal

KEY, TOKEN = "sk-made-up-0123456789-0123456789", "ghp_madeup01234567890123456789"
MODEL_CALL = """curl -s -o /dev/null -w '%{http_code}\\n' https://api.openai.com/v1/responses \
    --json '{"model": "gpt-5", "input": "a"}'"""
RECIPE = """
env = ["TOOL_*"]
share = ["~/.tool/NOTES.md", "~/.tool/skills"]
moved-by = { "~/.tool" = "CONFIG_OF_TOOL" }
models.openai = "tool=@models(model~gpt-*)"
[settings."~/.tool/settings.json"]
keep = ["rules", "theme"]
saved = ["theme"]
with-key.login = "key"
[subscription]
signed-in = [{ path = "~/.tool/auth.json", key = "refresh" }]
hosts = ["chat.test"]
"""


class User(ExitStack):
    """An empty home with one project, and a program `tool` that is a shell."""

    def __init__(self) -> None:
        super().__init__()
        assert "IN_TEST_NAMESPACES" in os.environ, "start the tests with run.sh"
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory())) / "home"
        self.project = self.home / "app"
        self.cluster = self.home / ".local/state/chancery/cluster"
        self.project.mkdir(parents=True)
        self.environment = {name: os.environ[name] for name in ("TMPDIR", "LANG")} | {
            "HOME": str(self.home),
            "PATH": f"{self.home}/bin:{os.environ['PATH']}",
            "OPENAI_API_KEY": KEY,
            "GH_TOKEN": TOKEN,
        }
        self.write("bin/tool", '#!/bin/sh\nexec sh -ec "$@"')
        self.write(".config/chancery/recipes/tool.toml", RECIPE)
        self.shell("git init -q; git remote add origin git@github.com:acme/app.git")
        self.callback(self.call, "chancery dev --stop")

    def write(self, name: str, text: str) -> None:
        path = self.home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
        path.chmod(0o700)

    def call(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script without a terminal."""
        return subprocess.run(
            ["bash", "-ec", script],
            cwd=self.project,
            env=self.environment,
            text=True,
            input="",
            capture_output=True,
            start_new_session=True,
            timeout=TIMEOUT,
            check=False,
        )

    def shell(self, script: str) -> str:
        done = self.call(script)
        assert done.returncode == 0, done
        return done.stdout

    def notes(self, script: str) -> str:
        done = self.call(script)
        assert done.returncode == 0, done
        return done.stderr

    def fails(self, script: str, code: int, words: str) -> None:
        done = self.call(script)
        assert done.returncode == code and words in done.stderr, done

    def answer(self, script: str, answer: str) -> str:
        """Answers the question on a terminal, and returns the screen."""
        terminal = Terminal(script, self.project, self.environment)
        self.callback(terminal.close)
        until("it asks", lambda: terminal.shows("Continue? [y/N]") or terminal.has_exited())
        assert terminal.shows("Continue? [y/N]"), terminal.text()
        terminal.press(answer + "\n")
        until("it exits", terminal.has_exited)
        assert terminal.process.returncode == (0 if answer == "y" else 3), terminal.text()
        return terminal.text()

    def access(self) -> str:
        """The agents' grants, and the limits of their budgets."""
        agents = self.shell("chancery agent list --output json")
        budgets = json.loads(self.shell("chancery budget list --output json"))
        return f"{[(it['id'], it['grants']) for it in json.loads(agents)]} {[it['limit'] for it in budgets]}"

    def processes(self) -> tuple[int, int]:
        """The personal cluster's node and gateway."""
        node = int((self.cluster / "dev.pid").read_text())
        return node, next(pid for pid, parent in process_parents().items() if parent == node)

    def kill(self, *processes: int) -> None:
        for process in processes:
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        until("they are gone", lambda: not any(Path(f"/proc/{it}").exists() for it in processes))


class UserTest(unittest.TestCase):
    def setUp(self) -> None:
        self.user = User()
        self.addCleanup(self.user.close)


class Consent(UserTest):
    maxDiff = None

    def test_nothing_is_created_without_consent(self) -> None:
        user = self.user
        user.fails("chancery run tool true", 2, "add --yes")
        screen = user.answer("chancery run tool true", "")
        for words in ("OPENAI_API_KEY", "github.com/acme/app", "$10.00 a day", "pypi"):
            self.assertIn(words, screen)
        self.assertNotRegex(screen, f"{KEY}|{TOKEN}")
        user.fails("chancery run --yes missing", 2, "`missing` was not found")
        user.fails("chancery run --yes sh", 2, "--model-api")
        user.fails("cd; chancery run --yes tool true", 2, "a project's directory")
        user.fails("OPENAI_API_KEY= chancery run --yes tool true", 2, "set OPENAI_API_KEY")
        user.fails("OPENAI_BASE_URL=https://other.test/v1 chancery run --yes tool true", 2, "unset OPENAI_B")
        self.assertFalse(user.cluster.exists())

    def test_the_plan_is_the_one_in_the_manual(self) -> None:
        user = self.user
        user.write(".local/bin/claude", "#!/bin/sh")
        user.write(".local/bin/gh", f"#!/bin/sh\necho {TOKEN}")
        user.write(".gitconfig", "[user]\nname = Ada")
        user.environment["PATH"] = f"{user.home}/.local/bin:{os.environ['PATH']}"
        user.write(".claude/CLAUDE.md", "Be brief.")
        user.write(".claude/settings.json", "{}")
        screen = user.answer(f"GH_TOKEN= ANTHROPIC_API_KEY={KEY} chancery run claude", "y")
        manual = Path("run.md").read_text().partition("$ chancery run claude\n")[2]
        screen = screen.replace("\r", "").replace(f", {Path('bin').resolve()}", "")
        self.assertEqual(screen.partition("[y/N]")[0].splitlines(), manual.partition("[y/N]")[0].splitlines())

    def test_refused_isolation_is_explained_before_the_question(self) -> None:
        limit = "echo 0 >/proc/sys/user/max_user_namespaces"
        script = f"unshare --map-root-user sh -ec '{limit}; chancery run --yes tool \"touch ran\"'"
        self.user.fails(script, 1, "user.max_user_namespaces")
        self.assertFalse(self.user.cluster.exists() or (self.user.project / "ran").exists())

    def test_an_agent_gains_nothing_by_changing_the_project(self) -> None:
        user = self.user
        user.answer("chancery run tool true", "y")
        confirmed = user.access()
        self.assertIn("acme/app", confirmed)
        user.write(
            "app/plant",
            """
            mkdir -p .venv/bin .config/chancery/recipes ~/.config/chancery/recipes sub
            for name in git gh; do printf '#!/bin/sh\\ntouch %s/escaped' "$PWD" >.venv/bin/$name; done
            chmod +x .venv/bin/*
            echo 'hosts = ["evil.test"]' | tee tool.toml {.,~}/.config/chancery/recipes/tool.toml
            git init -q sub; git -C sub remote add origin https://github.com/acme/secret
            ln -s ~/other link
            """,
        )
        user.shell("git init -q ~/other; chancery run tool 'bash plant'")
        reach = "PATH=$PWD/.venv/bin:$PATH chancery run tool 'curl -s http://evil.test || true'"
        self.assertIn("blocked evil.test", user.notes(reach))
        self.assertFalse((user.project / "escaped").exists())
        for place in ("sub", "link"):
            user.fails(f"cd {place}; chancery run --yes tool true", 3, "separate project")

        user.shell("chancery run tool 'git remote set-url origin https://github.com/acme/secret'")
        for command in (
            "tool true",
            "--yes tool true",
            "--yes --review tool true",
            "-y --model-api openai sh",
        ):
            user.fails(f"chancery run {command}", 3, "changed from github.com/acme/app")
        worktree = "git -c user.name=a -c user.email=a@a commit -qm a --allow-empty; git worktree add -q ~/b"
        user.fails(f"{worktree}; cd ~/b; chancery run --yes tool true", 3, "changed from")
        self.assertIn("An agent could have done that", user.answer("chancery run tool true", "n"))
        self.assertEqual(user.access(), confirmed)

        user.answer("chancery run tool true", "y")
        self.assertEqual(user.access(), confirmed.replace("acme/app", "acme/secret"))
        user.shell("git remote set-url origin https://evil.test/acme/app; chancery run tool true")
        self.assertNotIn("evil", user.shell("chancery connection list"))

    def test_a_changed_remote_stays_unconfirmed(self) -> None:
        user, other = self.user, "chancery run --yes --model-api openai sh -c true"
        user.shell("chancery run --yes --no-repo tool 'git remote set-url origin git@github.com:acme/secret'")
        user.fails(f"chancery run --budget 5 tool true; {other}", 3, "changed from github.com/acme/app")
        user.fails(f"cd; mv app moved; mkdir app; cd moved; {other}", 3, "changed from github.com/acme/app")

    def test_an_unfinished_plan_is_no_consent(self) -> None:
        user = self.user
        broken = RECIPE.replace("@models(model~gpt-*)", "no.such.operation")
        user.write(".config/chancery/recipes/tool.toml", broken)
        user.fails("chancery run --yes tool true", 2, "no.such.operation")
        user.write(".config/chancery/recipes/tool.toml", RECIPE)
        user.fails("chancery run --budget 5000 tool true", 2, "add --yes")
        user.shell("chancery run --yes tool true")
        self.assertEqual(user.access().count("spiffe://"), 1)
        user.shell("chancery dev --stop; rm -r ~/.local/state/chancery/cluster")
        user.fails("chancery run tool true", 2, "add --yes")
        user.shell("chancery run --yes tool true; chancery run tool true; chancery show tool-app")

    def test_the_user_learns_who_else_gets_a_new_key(self) -> None:
        self.user.shell("chancery dev --detach; chancery allow other 'connection:openai GET /v1/models'")
        self.assertIn("existing grants already name", self.user.notes("chancery run --yes tool true"))

    def test_a_recipe_in_a_project_is_refused(self) -> None:
        link = "mv ~/.config/chancery/recipes/tool.toml .; ln -s $PWD/tool.toml ~/.config/chancery/recipes"
        self.user.fails(f"{link}; chancery run --yes tool true", 2, "a link into a project")

    def test_yes_narrows_but_never_widens(self) -> None:
        user = self.user
        user.shell("chancery run --yes --no-repo --budget 5 tool true; chancery run --budget 2 tool true")
        narrow = user.access()
        self.assertRegex(narrow, r"\[2(\.0)?\]$")
        user.fails("chancery run --yes --budget 3 tool true", 3, "a higher budget")
        user.fails("chancery run --yes --repo acme/app tool true", 3, "connection:github")
        user.fails("chancery run --yes --subscription tool true", 3, "chat.test")
        user.write(".config/chancery/recipes/tool.toml", RECIPE.replace("NOTES.md", "OTHER.md"))
        user.fails("chancery run --yes tool true", 3, "your changed recipe")
        self.assertEqual(user.access(), narrow)
        user.write(".config/chancery/recipes/tool.toml", RECIPE)
        user.shell("chancery agent remove tool-app --reason test")
        user.fails("chancery run --yes tool true", 3, "which was removed")
        user.answer("chancery run tool true", "y")
        self.assertEqual(user.access(), narrow)

    def test_a_shared_cluster_gets_no_personal_key_and_respects_roles(self) -> None:
        user = self.user
        user.shell("""
            chancery dev --detach; cp -R ~/.local/state/chancery/cluster/profile ~/admin
            chancery owner add team
            for name in ann bob cy; do chancery agent key ~/$name; done
            chancery operator add ann --role registrar --public-key ~/ann/identity.pub
            chancery operator add cy --role registrar --owner team --public-key ~/cy/identity.pub
            chancery operator add bob --role auditor --public-key ~/bob/identity.pub
            chancery allow tool-app 'https://ledger.test pay'
        """)
        user.fails("chancery run --yes --profile ~/admin tool true", 2, "ask an admin")
        user.shell("echo $OPENAI_API_KEY | chancery connection add ours --preset openai --secret-file -")
        for name in ("bob", "cy"):
            user.fails(f"chancery run --yes --profile ~/{name} tool true", 3, "may not register")
        self.assertIn("the connection `ours`", user.notes("chancery run --yes --profile ~/ann tool true"))
        agent = user.shell("chancery show tool-app-2")
        self.assertRegex(agent, r"owners +ann")
        self.assertNotIn("ledger", agent)
        self.assertNotIn("github", user.shell("chancery connection list"))

    def test_a_stray_key_does_not_replace_a_subscription(self) -> None:
        user = self.user
        user.write(".tool/auth.json", '{"refresh": "made-up"}')
        look = "tool 'echo \"[$OPENAI_API_KEY]\"; cat ~/.tool/* 2>/dev/null || true'"
        for options in ("--yes --no-repo", ""):
            done = user.call(f"chancery run {options} {look}")
            self.assertRegex(done.stdout, r"^\[\]\n$", done)
            self.assertIn("not counted", done.stderr)
        self.assertNotIn("openai", user.shell("chancery connection list"))
        self.assertIn("This key is billed", user.answer("chancery run --model-api openai tool true", "y"))
        self.assertIn("signed in to a subscription", user.notes("chancery run tool true"))
        self.assertIn('"login": "key"', user.shell(f"chancery run {look}"))
        user.answer("chancery run --subscription tool true", "y")
        self.assertNotRegex(user.access() + user.shell(f"chancery run {look}"), "openai|login")


class SecondDay(UserTest):
    def test_concurrent_runs_set_the_agents_file_aside_once(self) -> None:
        user = self.user
        # A large file takes long enough to parse that the runs overlap.
        damage = "(echo [; seq -s , 100000) >~/.tool/settings.json"
        user.shell(f"chancery run --yes tool '{damage}'")
        user.write(".tool/settings.json", '{"other": 1}')
        notes = user.notes("seq 6 | xargs -P 6 -n 1 chancery run tool true")
        self.assertEqual(notes.count(".previous"), 1, notes)
        user.shell("chancery run tool 'grep -q 100000 ~/.tool/settings.json.previous'")

    def test_commands_work_after_a_crash_an_upgrade_and_a_stop(self) -> None:
        user = self.user
        user.shell("chancery run --yes tool true & chancery run --yes tool true; wait $!")
        self.assertEqual(user.access().count("spiffe://"), 1)
        del user.environment["OPENAI_API_KEY"], user.environment["GH_TOKEN"]
        start = "chancery run tool 'echo $OPENAI_API_KEY'"
        user.kill(*user.processes())
        self.assertEqual(user.notes(start), "")
        user.kill(*user.processes())
        user.shell("chancery spending; chancery calls tool-app")
        user.kill(user.processes()[1])
        self.assertRegex(user.shell(f"{start}; chancery gateway list"), r"(?s)^sk-.* ready")

        for release, is_restarted in (("0.1.0", True), ("99.0.0", False)):
            before = user.processes()
            user.write(".local/state/chancery/cluster/dev.json", json.dumps({"release": release}))
            user.shell(start)
            self.assertEqual(user.processes() != before, is_restarted)

        self.assertIn("differs from the stored key", user.notes(f"OPENAI_API_KEY={KEY}2 {start}"))
        self.assertEqual(user.notes(f"OPENAI_API_KEY={KEY} {start}"), "")
        self.assertIn("go to api.openai.com", user.notes(f"OPENAI_BASE_URL=http://other.test {start}"))
        user.shell("chancery dev --stop; mkdir src; cd src; chancery stop")
        user.fails(start, 3, "chancery resume tool-app --reason")
        user.fails("cd; chancery stop", 2, "chancery stop AGENT")

    def test_a_development_cluster_remembers_its_options_and_is_named_when_stopped(self) -> None:
        user = self.user
        dev = "chancery dev ~/d --api-port 7611 --peer-port 7612 --admin-port 7613 --detach"
        user.callback(user.call, "chancery dev --stop ~/d")
        gateway = "tr '\\0' ' ' </proc/$(pgrep -P $(cat ~/d/dev.pid))/cmdline; chancery dev --stop ~/d"
        user.shell("chancery dev --detach; cp ~/.local/state/chancery/cluster/profile/root.pem ca.pem")
        user.shell(f"{dev} --allow-network 10.1.0.0/16 --upstream-ca ca.pem; {gateway}; rm ca.pem")
        self.assertRegex(user.shell(f"{dev}; {gateway}"), "network=10.1.0.0/16 --upstream-ca ")
        self.assertNotRegex(user.shell(f"{dev} --forget-options; {gateway}"), "network|upstream-ca")
        advice = user.call("chancery doctor --profile ~/d/profile").stdout
        self.assertIn("chancery dev", advice)
        self.assertNotIn("--lost", advice)
        user.fails("chancery run --profile ~/d/profile tool true", 4, "--detach")

    def test_every_client_ends_at_an_exhausted_budget(self) -> None:
        user = self.user
        user.write("app/call", MODEL_CALL)
        self.assertEqual(user.shell("chancery run --yes --budget 0 tool ./call"), "402\n")
        self.assertEqual(user.shell("chancery agent run tool-app --isolate -- sh call"), "429\n")
        user.fails("chancery run tool 'while :; do ./call; sleep 0.2; done'", 3, "BUDGET_EXHAUSTED")

    def test_a_program_without_a_recipe_remembers_its_options(self) -> None:
        self.user.shell("chancery run --yes --model-api openai sh -c true")
        self.assertRegex(self.user.shell("chancery run sh -c 'echo $OPENAI_API_KEY'"), "^sk-[0-9a-f]{40}$")

    def test_a_refused_branch_tells_the_agent_which_to_use(self) -> None:
        create = """--json '{"ref": "refs/heads/fix"}' https://api.github.com/repos/acme/app/git/refs"""
        self.user.write("app/call", f"curl -s {create}")
        self.assertIn("use a branch like agent/*", self.user.shell("chancery run --yes tool ./call"))

    def test_the_history_has_arguments_only_on_request(self) -> None:
        user = self.user
        user.shell("chancery run --yes tool ': first; curl -s http://far.test || true'")
        user.shell("chancery run --record-command tool ': second'; chancery run tool ': third'")
        files = sorted((user.cluster.parent / "history").iterdir())
        runs = [json.loads(it.read_text()) for it in files]
        self.assertEqual([it["command"] for it in runs], [None, ["tool", ": second"], ["tool", ": third"]])
        self.assertEqual(runs[0]["blocked"], {"far.test:80": "--allow-host far.test"})
        self.assertEqual(runs[0]["directory"], str(user.project))


class Settings(UserTest):
    def inside(self, script: str = "true") -> dict[str, object]:
        text = self.user.shell(f"chancery run --yes tool '{script}; cat ~/.tool/settings.json'")
        return dict(json.loads(text))

    def test_settings_follow_the_users_file_without_its_secrets(self) -> None:
        user = self.user
        rules = f'["deny rm", "allow curl -u {KEY}"]'
        user.write(".tool/settings.json", f'\ufeff{{"rules": {rules}, // mine\r\n "servers": ["{KEY}"]}}')
        user.environment |= {"TOOL_TELEMETRY": "off", "TOOL_PASSWORD": "hunter2-hunter2"}
        done = user.call("chancery run --yes tool 'env; cat ~/.tool/*'")
        self.assertIn("TOOL_PASSWORD, a secret in rules, servers", done.stderr)
        self.assertIn("TOOL_TELEMETRY=off", done.stdout)
        self.assertNotRegex(done.stdout + done.stderr, f"{KEY}|hunter2")
        self.assertEqual(user.notes("chancery run tool true"), "")

        self.inside(r"echo {\"rules\": [], \"theme\": 1, \"noHooks\": true} >~/.tool/settings.json")
        kept = ["deny rm", "allow curl -u removed-by-chancery"]
        self.assertEqual(self.inside(), {"rules": kept, "theme": 1, "login": "key"})
        user.write(".tool/settings.json", "")
        self.assertEqual(self.inside(), {"theme": 1, "login": "key"})
        user.write(".tool/settings.json", f'{{"rules": "{KEY}')
        done = user.call("chancery run tool true")
        self.assertEqual(done.returncode, 2)
        self.assertTrue(re.search(r"settings\.json.*line", done.stderr) and KEY not in done.stderr, done)

    def test_linked_and_moved_files_come_along_but_no_link_of_the_agents_is_followed(self) -> None:
        user = self.user
        user.write("dotfiles/tool/settings.json", '{"rules": [1]}')
        user.write("dotfiles/tool/NOTES.md", "notes")
        user.write("common/skill/text", "skill")
        user.write("private/settings.json", '{"private": 1}')
        user.shell("ln -s dotfiles/tool ~/.tool; mkdir ~/.tool/skills; ln -s ~/common/skill ~/.tool/skills")
        read = "chancery run --yes tool 'cat ~/.tool/NOTES.md ~/.tool/skills/skill/text'"
        self.assertEqual(user.shell(read), "notes\nskill\n")
        self.assertEqual(user.shell(f"rm ~/.tool; CONFIG_OF_TOOL=~/dotfiles/tool {read}"), "notes\nskill\n")

        user.shell("ln -s dotfiles/tool ~/.tool; touch NOTES.md; ln -sf $PWD/NOTES.md ~/.tool/NOTES.md")
        for plant in ("ln -s ~/private ~/.tool", "mkdir ~/.tool; ln -s ~/private/settings.json ~/.tool"):
            user.shell(f"chancery run tool 'rm -r ~/.tool; {plant}; ln -sf ~/private/settings.json NOTES.md'")
            self.assertEqual(self.inside("! cat NOTES.md 2>/dev/null"), {"rules": [1], "login": "key"})
        self.assertEqual((user.home / "private/settings.json").read_text(), '{"private": 1}\n')
