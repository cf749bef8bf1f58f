"""The personal cluster adapts when a laptop's proxy, trusted root certificates or clock change."""

import base64
import select
import shlex
import socket
import struct
import unittest
from pathlib import Path

from harness.processes import run, until
from harness.web import Handler, Server
from internet import start_internet
from test_refusals import MODEL_CALL, RUN
from user import User

PASSWORD = "made-up-proxy-password"
DAY = 86_400
CLOCK = Path(__file__).parents[2] / "harness/preload/clock.c"


class Tunnel(Handler):
    server: Proxy

    def do_CONNECT(self) -> None:
        self.server.logins.append(base64.b64decode(self.headers["Proxy-Authorization"].split()[1]).decode())
        host, port = self.path.split(":")
        with socket.create_connection((host, int(port))) as upstream:
            self.send_head(200, {})
            other = {upstream: self.connection, self.connection: upstream}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                other[ready].sendall(data)
        self.close_connection = True


class Proxy(Server):
    def __init__(self) -> None:
        self.logins: list[str] = []
        super().__init__(Tunnel, has_tls=False)

    def variables(self, password: str = PASSWORD) -> str:
        return f"HTTPS_PROXY=http://ada:{password}@127.0.0.1:{self.server_port}"


def set_clock(user: User, days: int) -> str:
    """Sets the wall clock of all of the user's processes `days` ahead of the real time.

    Returns the `chancery run` options that pass the shifted clock into the sandbox.
    """
    offset, library = user.project / "offset", user.project / "clock.so"
    if not library.exists():
        run(f"cc -shared -fPIC -o {library} {CLOCK}")
        offset.touch()
        user.environment |= {"LD_PRELOAD": str(library), "CHANCERY_TEST_CLOCK": str(offset)}
    with offset.open("r+b") as file:
        file.write(struct.pack("q", days * DAY * 10**9))
    return "--allow-env LD_PRELOAD,CHANCERY_TEST_CLOCK"


class Travel(unittest.TestCase):
    def setUp(self) -> None:
        start_internet()
        self.user = User(self, "claude")
        self.cluster = self.user.home / ".local/state/chancery/cluster"
        self.options = ""

    def call(self, variables: str = "", status: int = 200) -> str:
        """Makes a model call in a new run, and returns all output."""
        output = self.user.shell(f"{variables} {RUN} {self.options} sh -c {shlex.quote(MODEL_CALL)} 2>&1")
        self.assertIn(f" {status}", output[-4:], output)
        return output

    def process(self) -> str:
        return (self.cluster / "dev.pid").read_text()

    def test_a_changed_proxy_takes_effect_while_another_run_continues(self) -> None:
        """Guards against a known bug of daemons: keeping an obsolete proxy (bazelbuild/bazel#10204)."""
        proxy, project = Proxy(), self.user.project
        self.addCleanup(proxy.shutdown)
        output = self.call(proxy.variables())
        node = self.process()
        script = f"touch started; read -r line; {MODEL_CALL}"
        self.user.type(f"env {proxy.variables()} {RUN} sh -c {shlex.quote(script)}", confirms=False)
        until("the other run has started", (project / "started").exists)
        self.assertNotIn("Changed", self.user.shell("chancery calls claude-app 2>&1; chancery spending 2>&1"))
        self.assertNotIn("Changed", self.call(proxy.variables()))

        output += self.call(proxy.variables(PASSWORD + "2"))
        self.assertIn("Changed: HTTPS_PROXY", output)
        self.assertEqual(proxy.logins[-1], f"ada:{PASSWORD}2")
        proxy.logins.clear()
        self.assertIn("no_proxy", self.call(f"{proxy.variables()} no_proxy=api.anthropic.com"))
        self.call()
        self.user.terminal.press("\n")
        self.user.expect("} 200")
        self.assertEqual((proxy.logins, self.process()), ([], node))
        self.assertNotIn(PASSWORD, output)
        self.assertEqual(self.user.shell(f"! grep -rl {PASSWORD} ~"), "")

    def test_changed_root_certificates_take_effect_in_the_next_run(self) -> None:
        """Daemons often keep the certificates that they read at startup (gradle/gradle#11143)."""
        self.call()
        self.user.shell(f"cp {self.cluster}/profile/root.pem ~/roots.pem")
        self.assertIn("Changed: SSL_CERT_FILE", self.call("SSL_CERT_FILE=../roots.pem", 502))
        self.user.shell('cat "$SSL_CERT_FILE" >>~/roots.pem')
        self.call("SSL_CERT_FILE=../roots.pem")

    def test_a_run_suggests_stopping_the_cluster_if_its_control_socket_is_missing(self) -> None:
        self.call()
        (self.cluster / "dev.sock").unlink()
        self.assertIn("chancery dev --stop", self.call())

    def set_clock(self, days: int) -> None:
        self.options = set_clock(self.user, days)

    def test_the_cluster_starts_after_a_long_sleep_and_after_the_clock_is_set_back(self) -> None:
        for days in 0, 1, 31, 500, 0:
            with self.subTest(days=days):
                self.set_clock(days)
                self.assertNotIn("certificate", self.call())
                self.user.shell("chancery dev --stop")

    def test_a_run_starts_immediately_after_the_clock_jumps(self) -> None:
        self.set_clock(0)
        self.call()
        self.set_clock(1)
        self.user.shell("chancery budget set claude-app 20 usd/day")
        for days in 2, 1, 500, 0:
            with self.subTest(days=days):
                self.set_clock(days)
                self.call()
