"""The network of an isolated run. namespace.sh starts this: every host here is a server in its namespace."""

import contextlib
import os
import shutil
import socket
import socketserver
import subprocess
import threading
import time
import unittest
from pathlib import Path

from check import set_up
from harness import SECRET
from harness.apis import Apis, start_apis
from harness.cluster import stop_cluster
from harness.home import TOOLS
from harness.processes import TIMEOUT, eventually
from harness.processes import run as shell

ADDRESS = "192.0.2.1"
HOSTS = f"""127.0.0.1 localhost local.wild.test
{ADDRESS} named.test other.test a.wild.test pypi.org mcp.example.com api.github.com
"""
ISSUES = "https://api.github.com/repos/acme/app/issues"
GITHUB = "connection:github GET /repos/acme/app/"
# A request with a whole URL, a tunnel, and a client that ignores the proxy.
WAYS = ("curl -sSf --noproxy ''", "curl -sSf --noproxy '' --proxytunnel", "curl -sSf --noproxy '*'")
JAVA = """class Get {
    public static void main(String[] url) throws Exception {
        new java.net.URI(url[0]).toURL().openStream().transferTo(System.out);
    }
}"""
AIOHTTP = """import aiohttp, asyncio, sys
async def main():
    async with aiohttp.request("GET", sys.argv[1]) as response:
        print(await response.text())
asyncio.run(main())"""

# When each open upload last received data, and the same for those that have ended.
uploads: dict[object, float] = {}
ended: list[float] = []


class Host(socketserver.BaseRequestHandler):
    """Reads a `PUT` for ever, echoes a `GET`, and relays TLS to the APIs."""

    apis: Apis

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            start = self.request.recv(4096)
            if start.startswith(b"PUT"):
                while self.request.recv(65536):
                    uploads[self] = time.monotonic()
            elif start.startswith(b"GET"):
                self.request.sendall(b"HTTP/1.0 200 OK\r\n\r\nreached by " + start.lower())
            elif start:
                with socket.create_connection(("127.0.0.1", self.apis.server_port)) as apis:
                    apis.sendall(start)
                    threading.Thread(target=copy, args=[apis, self.request], daemon=True).start()
                    copy(self.request, apis)
        if self in uploads:
            ended.append(uploads.pop(self))


def copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)


def setUpModule() -> None:
    assert not shell("ip route"), "use namespace.sh"
    # This file is mounted on /etc/hosts.
    Path("hosts").write_text(HOSTS)
    Host.apis = start_apis()
    shell(f"ip address add {ADDRESS} dev lo && mkdir net && cp ca.pem net")
    for port in 80, 443, 8000:
        server = socketserver.ThreadingTCPServer(("", port), Host)
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
    set_up(Host.apis, ["chancery connection add github --preset github --secret-file github.key"])
    unittest.addModuleCleanup(stop_cluster)


class Network(unittest.TestCase):
    def setUp(self) -> None:
        self.agent = self.id().rpartition(".test_")[2]
        shell(f"chancery allow {self.agent} '{GITHUB}'")

    def start(self, options: str, script: str) -> subprocess.Popen[str]:
        command = ["chancery", "agent", "run", self.agent, *options.split(), "--", "sh", "-c", script]
        pipe = subprocess.PIPE
        run = subprocess.Popen(
            command, cwd="net", stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        )
        self.addCleanup(run.kill)
        return run

    def output(self, options: str, script: str) -> str:
        return self.start(options, script).communicate(timeout=TIMEOUT)[0]

    def assert_reached(self, options: str, host: str, expected: bool) -> None:
        output = self.output(options, "; ".join(f"{curl} http://{host}/" for curl in WAYS))
        outcomes = output.count("reached by"), output.count("curl: (")
        self.assertEqual(outcomes, (3, 0) if expected else (0, 3), f"{options} {host}: {output}")

    def test_only_named_hosts_are_reached(self) -> None:
        for option, allowed, blocked in (
            ("--allow-host named.test", "named.test", "other.test"),
            ("--allow-host named.test:8000", "named.test:8000", "named.test"),
            ("--allow-host npm,pypi", "pypi.org", ADDRESS),
            ("--allow-host *.wild.test", "a.wild.test", "local.wild.test"),
            (f"--allow-host {ADDRESS}:8000", f"{ADDRESS}:8000", "localhost:8000"),
            ("--allow-port 8000", "127.0.0.1:8000", "localhost"),
        ):
            self.assert_reached("", blocked, True)
            self.assert_reached(f"--isolate {option}", allowed, True)
            self.assert_reached(f"--isolate {option}", blocked, False)

    def test_blocked_hosts_are_listed(self) -> None:
        script = f"{WAYS[0]} localhost:8000; {WAYS[1]} https://pypi.org; {WAYS[2]} other.test"
        summary = self.output("--isolate", script).partition("Blocked hosts")[2]
        for option in "--allow-port 8000", "--allow-host pypi", "--allow-host other.test":
            self.assertIn(option, summary)

    def test_a_named_host_leads_to_no_other_site(self) -> None:
        options = "--isolate --allow-host mcp.example.com"
        for curl in "curl -sS --cacert ca.pem", "curl -sS --cacert ca.pem --noproxy '*'":
            self.assertIn("wrong key", self.output(options, f"{curl} https://mcp.example.com"))
            output = self.output(options, f"{curl} --connect-to ::mcp.example.com: https://openrouter.ai")
            self.assertNotIn("wrong key", output)
            self.assertIn("--allow-host openrouter.ai", output)
        self.assertIn("host: mcp.", self.output(options, "curl -sS -H 'Host: other.test' mcp.example.com"))

    def test_naming_a_connection_does_not_bypass_its_rules(self) -> None:
        script = "curl -sS --noproxy '*' https://api.github.com/user"
        self.assertIn("no rule", self.output("--isolate --allow-host api.github.com", script))

    def test_granted_services_and_nodes_are_reached(self) -> None:
        self.agent = "without-connections"
        shell(f"chancery allow {self.agent} 'http://localhost:8000 read' 'http://named.test/v1 read'")
        for host, expected in ("localhost:8000", True), ("named.test", True), ("named.test:8000", False):
            self.assert_reached("--isolate", host, expected)
        self.assertIn(f"spiffe://dev.internal/{self.agent}", self.output("--isolate", "chancery whoami"))

    def test_clients_without_variables_reach_the_gateway(self) -> None:
        Path("net/Get.java").write_text(JAVA)
        Path("net/get.py").write_text(AIOHTTP)
        Path("net/get.mjs").write_text("console.log(await (await fetch(process.argv[2])).text())")
        # The system's Node.js is usually older than the one that the agents use.
        path = "${PATH%%:*}:/usr/bin:${PATH#*:}"
        for client in "curl -sS", "node get.mjs", "java Get.java", f"{TOOLS}/aiohttp/bin/python get.py":
            with self.subTest(client):
                if not shutil.which(client.split()[0]):
                    self.skipTest("not installed")
                output = self.output(
                    f"--isolate --allow-read {TOOLS}", f'env -i PATH="{path}" {client} {ISSUES}'
                )
                self.assertIn("The build is slow", output)

    def test_an_npmrc_cannot_fetch_a_hidden_file(self) -> None:
        Path("net/.npmrc").write_text(f"cafile={Path('github.key').resolve()}")
        self.addCleanup(os.remove, "net/.npmrc")
        output = self.output("--isolate", 'cat "$npm_config_cafile"')
        self.assertTrue("BEGIN CERTIFICATE" in output and SECRET not in output)

    def test_saved_options_apply_and_cannot_be_changed(self) -> None:
        self.assert_reached("--isolate --allow-host named.test --save-isolation", "named.test", True)
        config = Path.home() / ".config"
        write = f"""echo 'allow-host = ["other.test"]' >chancery/isolation/{self.agent}.toml"""
        script = f"cd {config}; {write}; mv chancery old; mkdir -p chancery/isolation; {write}; touch tried"
        output = self.output(f"--isolate --allow-write {config}", script)
        self.assertTrue((config / "tried").exists(), output)
        self.assert_reached("--isolate", "named.test", True)
        self.assert_reached("--isolate", "other.test", False)
        self.assert_reached("--isolate --save-isolation", "named.test", False)

    def test_a_saved_hidden_file_is_hidden_in_every_project(self) -> None:
        shell("mkdir second third && echo private | tee net/.env second/.env")
        self.assertNotIn("private", self.output("--isolate --hide .env --save-isolation", "cat .env"))
        for project in "second", "third":
            run = f"chancery agent run {self.agent} --isolate -- sh -c 'cat .env; echo ran'"
            self.assertEqual(shell(f"cd {project} && {run}"), "ran\n")

    def test_a_stop_closes_the_network_until_a_resume(self) -> None:
        upload = "while echo data; do sleep 0.02; done | {} -H Expect: -T - {} &"
        script = " ".join(
            upload.format(way, host) for way in WAYS for host in ("named.test", "localhost:8000")
        )
        script += "wait; curl -sS named.test; touch refused; cat; curl -sS named.test"
        refused = Path("net/refused")
        for stop, resume in (
            (f"stop {self.agent}", f"resume {self.agent}"),
            ("suspend everything", "resume everything"),
        ):
            refused.unlink(missing_ok=True)
            run = self.start("--isolate --allow-host named.test --allow-port 8000", script)
            self.assertTrue(eventually(lambda: len(uploads) == 2 * len(WAYS)), uploads)
            began = time.monotonic()
            shell(f"chancery {stop} --reason test")
            is_closed = eventually(lambda: not uploads and refused.exists())
            shell(f"chancery {resume} --reason test")
            self.assertTrue(is_closed)
            print(f"the last byte arrived {max(ended) - began:.2f} s after `chancery {stop}` began")
            output = run.communicate(timeout=TIMEOUT)[0]
            self.assertRegex(output, "(?s)suspended.*reached by")
            self.assertEqual(output.count("reached by"), 1, output)
