"""Access that begins and ends while a run is in progress."""

import json
import os
import shlex
import socket
import subprocess

from harness.cluster import chancery
from harness.processes import TIMEOUT
from machine import MachineTest, Shell

# Echoes what it receives on port 3000 of the address that it is given.
ECHO = """
import socket, sys, threading
def echo(peer):
    while line := peer.recv(99):
        peer.send(line)
server = socket.create_server((sys.argv[1], 3000), family=socket.AF_INET6 if ":" in sys.argv[1] else 2)
print("listening", flush=True)
while True:
    threading.Thread(target=echo, args=[server.accept()[0]]).start()
"""


def is_closed(peer: socket.socket) -> bool:
    peer.settimeout(TIMEOUT)
    try:
        return not peer.recv(1)
    except ConnectionResetError:
        return True


class ChangingRuns(MachineTest):
    def server(self) -> tuple[socket.socket, int]:
        server = self.machine.enter_context(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(TIMEOUT)
        return server, server.getsockname()[1]

    def free_port(self) -> int:
        server, port = self.server()
        server.close()
        return port

    def update(self, options: str) -> subprocess.CompletedProcess[str]:
        return self.machine.call(["chancery", "agent", "update-run", *options.split()])

    def connect(self, shell: Shell, server: socket.socket, descriptor: int = 3) -> socket.socket:
        port = server.getsockname()[1]
        self.assertTrue(shell.succeeds(f"{{ exec {descriptor}<>/dev/tcp/127.0.0.1/{port}; }}"))
        return self.machine.enter_context(server.accept()[0])

    def test_a_connection_closes_with_its_grant_and_others_stay(self) -> None:
        for agent, access, command in (
            ("direct", "--grant {0}", "disallow direct {1}"),
            ("member", "--grant-set ledger", "suspend grant-set ledger"),
        ):
            (server, port), (other, other_port) = self.server(), self.server()
            audience = f"http://127.0.0.1:{port}"
            grant = shlex.quote(f"{audience} write bearer")
            chancery(f"owner add {agent}")
            chancery(f"grant-set put ledger --grant {grant}")
            chancery(f"agent register {agent} --owner {agent} {access.format(grant)}")
            shell = self.machine.isolated_shell(f"--allow-port {other_port}", agent)
            peer, kept = self.connect(shell, server), self.connect(shell, other, 4)
            chancery(f"{command.format(grant, audience)} --reason test")
            self.assertTrue(is_closed(peer))
            # A new connection is reset at once, although the proxy's table still has the grant.
            self.assertFalse(shell.succeeds(f"{{ read line </dev/tcp/127.0.0.1/{port}; }}"))
            server.setblocking(False)
            self.assertRaises(BlockingIOError, server.accept)
            self.assertTrue(shell.succeeds("echo >&4") and kept.recv(1))

    def test_the_reported_command_allows_a_blocked_port_until_it_is_disallowed(self) -> None:
        (server, port), shell = self.server(), self.machine.isolated_shell()
        self.assertFalse(shell.succeeds(f"curl -fs --noproxy '' http://localhost:{port}"))
        self.machine.shell(shell.errors.readline().split("`")[3])
        peer = self.connect(shell, server)
        (run,) = json.loads(self.machine.shell("chancery agent runs --output json"))
        self.assertEqual((run["allowed"], run["blocked"]), ([f"localhost:{port}"], []))
        self.assertEqual(self.update(f"coder --disallow-host localhost:{port}").returncode, 0)
        self.assertTrue(is_closed(peer))

    def test_a_published_server_is_reached_at_either_address_of_localhost(self) -> None:
        self.machine.write("project/echo.py", ECHO)
        for inside, is_at_start in ("127.0.0.1", True), ("::1", False):
            port = self.free_port()
            option = f"--publish {port}:3000"
            shell = self.machine.isolated_shell(option if is_at_start else "")
            self.assertEqual(shell.ask(f"python3 echo.py {inside} &"), "listening")
            runs = json.loads(self.machine.shell("chancery agent runs --output json"))
            (run,) = (it["id"] for it in runs if bool(it["published"]) == is_at_start or len(runs) == 1)
            self.assertEqual(self.update(f"{run} {option}").returncode, 0)
            for outside in "127.0.0.1", "::1":
                browser = self.machine.enter_context(socket.create_connection((outside, port), TIMEOUT))
                browser.send(b"hello")
                self.assertEqual(browser.recv(9), b"hello")
        self.assertIn("several runs", self.update("coder --publish 1234").stderr)
        self.assertEqual(self.update(f"{run} --unpublish {port}").returncode, 0)
        self.assertTrue(is_closed(browser))
        self.assertRaises(ConnectionRefusedError, socket.create_connection, ("127.0.0.1", port))

    def test_a_stop_closes_connections_to_a_published_port(self) -> None:
        self.machine.write("project/echo.py", ECHO)
        chancery("allow stopped 'https://ledger.test read'")
        port = self.free_port()
        self.machine.isolated_shell(f"--publish {port}:3000", "stopped").ask("python3 echo.py 127.0.0.1 &")
        browser = self.machine.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT))
        browser.send(b"a")
        self.assertEqual(browser.recv(1), b"a")
        chancery("stop stopped")
        self.assertTrue(is_closed(browser))

    def test_a_change_that_fails_in_part_changes_nothing(self) -> None:
        (_, taken), _ = self.server(), self.machine.isolated_shell()
        for ports, cause in (f"{taken}:3000", "Choose another port"), ("8080:17410", "cannot be published"):
            self.assertIn(cause, self.update(f"coder --allow-host pypi --publish {ports}").stderr)
        self.assertNotIn("pypi", self.machine.shell("chancery agent runs"))

    def test_the_program_cannot_change_its_own_run(self) -> None:
        self.machine.shell("mkdir ~/state ~/.local")
        shell = self.machine.isolated_shell("--allow-write ../state --allow-write ../.local")
        self.assertFalse(shell.succeeds("chancery agent update-run coder --allow-host pypi"))
        self.assertEqual(shell.ask("find ~/.local -name run.json | wc -l"), "0")
        # The first run has not hidden this state directory.
        self.machine.environment["XDG_STATE_HOME"] = os.fspath(self.machine.home / "state")
        self.machine.isolated_shell()
        command = "XDG_STATE_HOME=~/state chancery agent update-run coder --allow-host pypi 2>&1 | head -n 1"
        self.assertIn("did not answer", shell.ask(command))
        self.assertNotIn("pypi", self.machine.shell("chancery agent runs"))
