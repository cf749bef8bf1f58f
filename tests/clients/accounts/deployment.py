"""A cluster, gateways and the servers in the current directory, and a person with a browser."""

import html
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from harness.certificates import create_certificates
from harness.cluster import LOCAL_UPSTREAMS, Console, chancery, start_cluster
from harness.processes import run, serve, until

TOOLS = Path(os.environ["TOOLS"])
HERE = Path(__file__).parent
MCP = "--preset mcp --url https://mcp.test/mcp --login"
API = (
    "--host mcp.test --login --set scope=notes --set authorization-url=https://mcp.test/authorize "
    "--set token-url=https://mcp.test/token --set registration-url=https://mcp.test/register"
)


def spawn(arguments: str, stderr: int | None = None) -> subprocess.Popen[str]:
    pipe = subprocess.PIPE
    return subprocess.Popen(
        ["chancery", *shlex.split(arguments)], stdin=pipe, stdout=pipe, stderr=stderr, text=True
    )


def await_ready(port: int) -> None:
    probe = f"curl -s -o /dev/null -w %{{http_code}} http://127.0.0.1:{port}/readyz"
    until(f"port {port} was ready", lambda: run(probe, check=False) == "200")


def start_gateway(number: int) -> None:
    listen = f"--listen 127.0.0.1:{7500 + number} --health-listen 127.0.0.1:{7600 + number}"
    serve(f"g{number}", f"chancery gateway run g{number} {listen} {LOCAL_UPSTREAMS}", 7500 + number)
    await_ready(7600 + number)


def name_hosts(hosts: list[str]) -> None:
    """Resolves the hosts to loopback, and creates their certificate."""
    create_certificates(hosts)
    with Path("hosts").open("a") as file:
        print("127.0.0.1", *(host for host in hosts if not host.endswith(".test")), file=file)
    Path("bin/xdg-open").symlink_to("/bin/true")
    os.environ["SSL_CERT_FILE"] = str(Path("ca.pem").resolve())


def start(nodes: int, gateways: int) -> None:
    name_hosts(["mcp.test", "sso.test"])
    serve("server", f"{sys.executable} {HERE}/server.py", 443)
    reset()
    start_chancery(nodes, gateways)


def start_chancery(nodes: int, gateways: int) -> None:
    start_cluster(f"--nodes {nodes} --no-gateway")
    endpoints = " ".join(f"--endpoint 127.0.0.1:{7411 + 10 * node}" for node in range(nodes))
    for number in range(gateways):
        shared = "--sealing-key-from g0" if number else ""
        chancery(f"gateway init g{number} --root cluster/profile/root.pem {endpoints} {shared}")
        chancery(
            f"gateway add g{number} --public-key g{number}/identity.pub --address 127.0.0.1:{7500 + number}"
        )
        start_gateway(number)
    Path("cluster/profile/sealing-key.pub").write_text(Path("g0/sealing-key.pub").read_text())


def control(**changes: object) -> dict[str, Any]:
    with urlopen("https://mcp.test/control", json.dumps(changes).encode()) as response:
        return dict(json.load(response))


def reset() -> None:
    control(lifetime=3600, rotates=True, ends_access=False, issued=[], presented=[], hold="", held="")


def browse(page: str, user: str = "sean", cookies: str = "") -> str:
    """Opens `page` like a browser, and logs in as `user` at any form on the way.

    Returns the loopback URL of the final redirect. The browser keeps its session only if `cookies` names a
    file for it.
    """
    if not cookies:
        cookies = "cookies"
        Path(cookies).unlink(missing_ok=True)
    form, saved = "", Path(f"{cookies}.html")
    curl = f"curl -sS --cacert ca.pem -b {cookies} -c {cookies} -o {saved} -w %{{redirect_url}}"
    for _ in range(8):
        target = run(f"{curl} {form} '{page}'")
        if re.match(r"https?://(127\.0\.0\.1|localhost):", target):
            return target
        form = "" if target else f"-d username={user} -d password=x"
        page = target or html.unescape(re.findall(r'action="([^"]+)"', saved.read_text())[0])
    raise AssertionError(saved.read_text())


def sign_in(arguments: str, check: bool = True) -> str:
    """Runs a `connection` command that signs in, and returns its output."""
    command, said = spawn(f"connection {arguments} --roots ca.pem", subprocess.STDOUT), ""
    assert command.stdin is not None
    for line in command.stdout or []:
        said += line
        if "code_challenge=" in line:
            address = browse(line.strip())
            if "on any machine" in said:
                print(address, file=command.stdin, flush=True)
            else:
                urlopen(address).close()
    assert command.wait() == 0 or not check, said
    return said


def add(name: str, options: str = API, rule: str = "GET /api/") -> str:
    """Adds a connection, and an agent of the same name."""
    said = sign_in(f"add {name} {options}")
    chancery(f"allow {name} 'connection:{name} {rule}'")
    return said


def account(name: str) -> dict[str, Any]:
    return dict(json.loads(chancery(f"connection show {name} --output json"))["account"])


def console(path: str) -> str:
    server = spawn("console", subprocess.STDOUT)
    try:
        return Console(next(line for line in server.stdout or [] if "key=" in line)).fetch(path)
    finally:
        server.terminate()
        server.communicate()


def await_generation(name: str, generation: int) -> None:
    until(f"{name} had generation {generation}", lambda: account(name)["generation"] >= generation)


def callers(agent: str, count: int = 1, pause: float = 0.1, path: str = "pages") -> subprocess.Popen[str]:
    return spawn(
        f"agent run {agent} -- {sys.executable} {HERE}/callers.py {count} {pause} https://mcp.test/api/{path}"
    )


def outcomes(running: subprocess.Popen[str]) -> dict[str, int]:
    return dict(json.loads(running.communicate(timeout=300)[0]))


def call(agent: str, path: str = "pages") -> str:
    return " ".join(outcomes(callers(agent, path=path)))
