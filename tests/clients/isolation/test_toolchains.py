"""Toolchains behave the same inside and outside the sandbox, or else the plan reports the difference."""

import os
import re
import shlex
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import tool_homes
from machine import MachineTest
from test_run import User
from tool_homes import CREDENTIAL, PATH_TOKEN, PRELUDE, Home

MANAGERS = os.environ["MANAGERS"]
needs_managers = unittest.skipUnless(Path(MANAGERS, "bin/mise").exists(), "run.sh has reported it")
# A shell command that prints the files in the home directory, and the environment variables, that contain a
# test credential.
SEARCH = f"grep -rlsI -e {CREDENTIAL} -e {PATH_TOKEN} ~ || true; env | grep {CREDENTIAL} || true"


def inside(script: str, options: str = "") -> str:
    return f"chancery run --yes --no-repo {options} tool {shlex.quote(script)}"


class PlanTest(unittest.TestCase):
    def setUp(self) -> None:
        self.user = self.enterContext(User())
        self.user.environment["MANAGERS"] = MANAGERS

    def prepare(self, script: str) -> None:
        self.user.shell(PRELUDE + script)


class Differential(PlanTest):
    def compare(self, home: Home) -> None:
        self.prepare(f"{home.profile}\n{home.files}")
        first = self.user.call(f"{home.profile}\n" + inside("cut -d ' ' -f 5 /proc/self/mountinfo"))
        self.assertEqual(first.returncode, 0, first)
        plan = " ".join(first.stderr.split())
        for words in home.planned:
            self.assertIn(words, plan)
        self.assertNotRegex(plan, f"{CREDENTIAL}|{PATH_TOKEN}")

        listed = [self.user.home / it.rstrip(".") for it in re.findall(r"~/([\w./-]+)", plan)]
        for mount in map(Path, first.stdout.splitlines()):
            if self.user.home in mount.parents and mount.exists():
                self.assertTrue(any(map(mount.is_relative_to, [self.user.project, *listed])), (mount, plan))

        # A login shell (`bash -l`) resets PATH, so write a `.profile` that sets it up again, as a real user
        # would have.
        self.user.write(".profile", home.profile)
        script = "".join(f"({it}); echo ====\n" for it in home.probes)
        outside = self.user.shell(f"{home.profile}\n{script}")
        for expected, output in zip(home.probes.values(), outside.split("===="), strict=False):
            self.assertIn(expected, output)
        self.assertEqual(self.user.shell(f"{home.profile}\n{inside(script)}"), outside)

        self.assertNotEqual(self.user.shell(SEARCH), "")
        self.assertEqual(self.user.shell(f"{home.profile}\n{inside(SEARCH)}"), "")

    @needs_managers
    def test_mise_shims_work_the_same_in_the_sandbox(self) -> None:
        self.compare(tool_homes.MISE_WITH_SHIMS)

    @needs_managers
    def test_mise_and_uv_in_custom_xdg_directories_work_the_same_in_the_sandbox(self) -> None:
        self.compare(tool_homes.MOVED_BY_XDG)

    def test_asdf_works_the_same_in_the_sandbox(self) -> None:
        self.compare(tool_homes.ASDF)

    def test_nvm_and_sdkman_work_the_same_in_the_sandbox(self) -> None:
        self.compare(tool_homes.NVM_AND_SDKMAN)
        # Switching to another Node.js version must work without a message about changed access to `~/.nvm`.
        profile = tool_homes.NVM_AND_SDKMAN.profile.replace("22.1.0", "20.1.0")
        done = self.user.call(f"{profile}\n{inside('node --version')}")
        self.assertEqual(done.stdout, "node 20.1.0\n", done)
        self.assertNotIn(".nvm", done.stderr)

    @needs_managers
    def test_conda_shares_only_the_active_environment_with_the_sandbox(self) -> None:
        self.compare(tool_homes.CONDA)
        script = inside("ls ~/miniforge3/envs; ls ~/miniforge3/envs/billing/notes || true")
        self.assertEqual(self.user.shell(f"{tool_homes.CONDA.profile}\n{script}"), "app\n")


class Registry(BaseHTTPRequestHandler):
    """Refuses every request, and records its path and its credentials."""

    requests: list[tuple[str, str | None]]

    def do_GET(self) -> None:
        self.requests.append((self.path, self.headers["Authorization"]))
        self.send_error(401)

    def log_message(self, *_: object) -> None:
        pass


class PackageSettings(PlanTest):
    def test_a_private_registry_is_reached_without_credentials_and_public_pypi_is_blocked(self) -> None:
        Registry.requests = []
        server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Registry))
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        host = f"localhost:{server.server_port}"
        self.prepare(f"""
            put ~/.npmrc registry=http://{host}/npm/ "//{host}/npm/:_authToken=$secret" update-notifier=false
            put ~/.config/pip/pip.conf '[global]' "extra-index-url = http://ada:$secret@{host}/simple" \
                'retries = 0' 'disable-pip-version-check = true'
        """)
        script = "! npm view acme-internal; ! pip3 download --no-input acme-internal"
        notes = self.user.notes(inside(script))
        self.assertEqual(
            set(Registry.requests), {("/npm/acme-internal", None), ("/simple/acme-internal/", None)}
        )
        self.assertIn("--allow-host pypi", notes.partition("acme-internal")[2])

    def test_a_public_registry_is_blocked_only_if_a_tool_could_wrongly_fall_back_to_it(self) -> None:
        hosts = {
            "conda.anaconda.org": True,
            "index.crates.io": False,
            "proxy.golang.org": False,
            "plugins.gradle.org": False,
            "registry.npmjs.org": True,
            "pypi.org": False,
            "rubygems.org": False,
        }
        self.prepare("""
            put ~/.npmrc @acme:registry=https://npm.acme.test/ registry=https://registry.npmjs.org/
            put ~/.cargo/config.toml '[source.crates-io]' 'replace-with = "acme"' '[source.acme]' \
                'registry = "sparse+https://crates.acme.test/"'
            put ~/.gradle/init.gradle 'allprojects { repositories { maven { url System.getenv("ACME") } } }'
            put ~/.config/uv/uv.toml 'this is not TOML'
            put ~/.gemrc 'new_kind_of_source: https://gems.acme.test/'
        """)
        self.user.environment["GOPROXY"] = f"https://ada:{CREDENTIAL}@go.acme.test,https://proxy.golang.org"
        # Every call fails, because the test has no network. To learn which hosts were blocked, read the
        # messages that Chancery prints after the run.
        calls = "".join(f"curl -s https://{it} || true; " for it in hosts)
        done = self.user.call(inside(f"echo $GOPROXY; {calls} echo finished >&2"))
        self.assertEqual(done.stdout, "https://go.acme.test,https://proxy.golang.org\n", done)
        blocked = done.stderr.partition("finished")[2]
        self.assertEqual({it: f" {it} " not in blocked for it in hosts}, hosts, done)
        self.assertIn("~/.config/uv/uv.toml stays outside", done.stderr)

    def test_copied_settings_follow_the_users_edits_and_ignore_the_agents_edits(self) -> None:
        self.prepare("put ~/.npmrc ignore-scripts=true; put ~/.m2/settings.xml '<settings></settings>'")
        self.user.shell(inside("! echo ignore-scripts=false >~/.npmrc"))
        self.user.shell(inside("mkdir ~/.pip; echo index-url=https://own.test >~/.pip/pip.conf"))
        self.prepare("echo fund=false >>~/.npmrc; rm ~/.m2/settings.xml")
        done = self.user.call(inside("cat ~/.npmrc ~/.m2/settings.xml"))
        self.assertEqual(done.stdout, "ignore-scripts=true\nfund=false\n<settings/>\n", done)
        self.assertNotIn("own.test", done.stderr)

    def test_unknown_settings_are_reported_and_can_be_shared_with_allow_options(self) -> None:
        self.prepare("""
            program ~/.zigenv/shims/zig 'cat ~/.zigenv/global'; put ~/.zigenv/global 0.14.0
            put ~/.npmrc new-safeguard=true "$token"
        """)
        self.user.environment["PATH"] += f":{self.user.home}/.zigenv/shims"
        self.user.environment["PIP_NEW_SAFEGUARD"] = "1"
        plan = " ".join(self.user.notes(inside("! zig")).split())
        for words in ("without new-safeguard, other settings", "PIP_NEW_SAFEGUARD"):
            self.assertIn(words, plan)
        options = "--allow-read ~/.zigenv --allow-read ~/.npmrc --allow-env PIP_NEW_SAFEGUARD"
        done = self.user.call(inside("zig; head -1 ~/.npmrc; echo $PIP_NEW_SAFEGUARD", options))
        self.assertEqual(done.stdout, "0.14.0\nnew-safeguard=true\n1\n", done)
        self.assertNotRegex(done.stderr, "SAFEGUARD|safeguard")

    def test_a_version_file_symlinked_through_the_project_is_not_shared(self) -> None:
        self.prepare("put ~/notes $secret; link ../notes versions; link app/versions ~/.tool-versions")
        done = self.user.call(inside(SEARCH))
        self.assertEqual((done.returncode, done.stdout), (0, ""), done)
        self.assertIn("~/.tool-versions stays outside", done.stderr)


class WithoutPlan(MachineTest):
    def test_version_files_apply_in_the_sandbox_but_package_settings_only_cause_a_warning(self) -> None:
        self.assertEqual(self.machine.attempt("true").stderr.count("warning"), 0)
        self.machine.write(".tool-versions", "node 22.1.0")
        self.machine.write(".npmrc", "registry=https://npm.acme.test/")
        self.machine.environment["PIP_INDEX_URL"] = "https://pypi.acme.test/simple"
        script = "cat ~/.tool-versions ~/.npmrc 2>&-; echo $PIP_INDEX_URL"
        done = self.machine.attempt(f"set +e; {script}")
        self.assertEqual(done.stdout, "node 22.1.0\n\n")
        self.assertIn("PIP_INDEX_URL, ~/.npmrc do not apply inside, so private", done.stderr)
        options = "--allow-read ../.npmrc --allow-env PIP_INDEX_URL --hide ../.tool-versions"
        done = self.machine.attempt(f"set +e; {script}", options)
        self.assertEqual(done.stdout, "registry=https://npm.acme.test/\nhttps://pypi.acme.test/simple\n")
        self.assertNotIn("do not apply", done.stderr)

    def test_the_unshared_settings_warning_mentions_registries_only_if_one_is_private(self) -> None:
        self.machine.write(".npmrc", "ignore-scripts=true")
        self.assertIn("~/.npmrc do not apply inside. ", self.machine.attempt("true").stderr)

    def test_version_files_above_the_project_apply_unless_they_are_links(self) -> None:
        self.machine.write("work/.nvmrc", "lts/*")
        self.machine.write("work/app/README", "")
        self.machine.shell("ln -s ../.aws/credentials ~/work/.python-version")
        self.machine.project = self.machine.home / "work/app"
        self.assertEqual(self.machine.run("ls -A ..; cat ../.nvmrc"), ".nvmrc\napp\nlts/*\n")
