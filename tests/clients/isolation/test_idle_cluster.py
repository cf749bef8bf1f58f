"""A personal cluster that a command started automatically exits when it is idle."""

import re
import socket
import subprocess
import tempfile
from pathlib import Path

from harness.processes import process_parents, until
from test_run import User, UserTest


def is_running(user: User) -> bool:
    return bool((user.cluster / "dev.pid").read_text())


class IdleCluster(UserTest):
    def setUp(self) -> None:
        super().setUp()
        self.user.environment["CHANCERY_IDLE_TIMEOUT"] = "1s"

    def wait_for_exit(self) -> None:
        until("the cluster exits", lambda: not is_running(self.user))

    def assert_stays(self) -> None:
        """Asserts that the cluster keeps running past its idle timeout.

        Instead of sleeping, waits for a second cluster with a longer idle timeout to exit.
        """
        before = self.user.processes()
        with User() as other:
            other.shell(
                "chancery dev --detach; chancery dev --stop; CHANCERY_IDLE_TIMEOUT=3s chancery agent list"
            )
            until("the other cluster exits", lambda: not is_running(other))
        self.assertTrue(is_running(self.user))
        self.assertEqual(self.user.processes(), before)

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        user, pipe = self.user, subprocess.PIPE
        process = subprocess.Popen(command, cwd=user.project, env=user.environment, stdin=pipe, stdout=pipe)
        user.enter_context(process)
        user.callback(process.kill)
        return process

    def test_an_idle_cluster_leaves_no_process_and_the_next_command_restarts_it(self) -> None:
        before = set(process_parents())
        for command in "chancery run --yes tool true", "chancery spending", "chancery refusals":
            self.user.shell(command)
            until("no process remains", lambda: set(process_parents()) <= before)
        self.assertNotIn("not running", self.user.call("chancery doctor").stdout)

    def test_a_command_succeeds_while_the_idle_cluster_is_exiting(self) -> None:
        """Guards against sccache's bug of connecting to an exiting server (mozilla/sccache#2069)."""
        self.user.environment["CHANCERY_IDLE_TIMEOUT"] = "20ms"
        self.user.shell("chancery run --yes tool true")
        for pause in range(0, 120, 20):
            notes = self.user.notes(f"chancery run tool true; sleep 0.{pause:03}; chancery agent list")
            self.assertEqual(notes, "")
        self.assertGreater((self.user.cluster / "dev.log").read_text().count("not in use"), 2)

    def test_a_silent_run_a_log_follower_or_an_open_connection_keeps_the_cluster_running(self) -> None:
        """Guards against sccache's bug of timing out during a long job (mozilla/sccache#204)."""
        self.user.shell("chancery run --yes tool true")
        run = self.start("chancery", "run", "tool", "echo started; cat")
        assert run.stdout and run.stdout.readline()
        self.assert_stays()
        follower = self.start("chancery", "calls", "tool-app", "--follow")
        run.communicate()
        self.assert_stays()
        (port,) = re.findall(r"127.0.0.1:(\d+)", (self.user.cluster / "profile/client.toml").read_text())
        with socket.create_connection(("127.0.0.1", int(port))):
            follower.kill()
            self.assert_stays()
        self.wait_for_exit()

    def test_a_service_or_agent_registered_with_a_public_key_keeps_the_cluster_running(self) -> None:
        self.user.shell("chancery run --yes tool true")
        key = Path(self.user.enter_context(tempfile.TemporaryDirectory()))
        self.user.shell(f"cd {key}; openssl ecparam -name prime256v1 -genkey | openssl pkey -pubout >key.pub")
        for kind, options in ("service", "--audience https://ledger.test"), ("agent", "--owner developer"):
            self.user.shell(f"chancery {kind} add ledger --public-key {key}/key.pub {options}")
            self.assert_stays()
            self.user.shell(f"chancery {kind} remove ledger --reason test")
            self.wait_for_exit()

    def test_a_manually_started_cluster_has_no_idle_timeout_even_after_a_crash(self) -> None:
        self.user.shell("chancery dev --detach; chancery run --yes tool true")
        self.user.kill(self.user.processes()[1])
        self.user.shell("chancery run tool true")
        self.assert_stays()

    def test_the_timeout_can_be_turned_off_and_must_be_a_duration(self) -> None:
        self.user.fails("CHANCERY_IDLE_TIMEOUT=soon chancery run --yes tool true", 2, "CHANCERY_IDLE_TIMEOUT")
        self.user.shell("CHANCERY_IDLE_TIMEOUT=0s chancery run --yes tool true")
        self.assert_stays()
