"""Three voters, a pool's replicas, and HAProxy with a name server that lists those replicas."""

import json
import os
import shutil
import socket
import struct
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from subprocess import Popen
from typing import Any
from urllib.request import urlopen

from harness.cluster import chancery
from harness.processes import TIMEOUT, serve, servers, until

EXAMPLES, TOOLS = Path(__file__).parents[3] / "examples", Path(os.environ["TOOLS"])
VOTERS = {f"n{number}": f"127.0.1.{number}" for number in (1, 2, 3)}
# The load balancer's host name. Every node's certificate includes it, because it is the issuer URL's host.
BALANCER = "localhost"
ROOT = Path("chancery-profile/root.pem").resolve()
AUDIENCE, SCOPE = "https://ledger.example/v1", "ledger:read"
# The replica addresses that the name server returns for pool.example.org.
published: set[str] = set()


def read(command: str) -> Any:  # noqa: ANN401
    return json.loads(chancery(f"{command} --output json"))


def listening(address: str) -> str:
    return f"--api-listen {address}:7411 --peer-listen {address}:7412 --admin-listen {address}:7413"


def is_ready(address: str) -> bool:
    try:
        urlopen(f"http://{address}:7413/readyz", timeout=5).close()
    except OSError:
        return False
    return True


def metric(address: str, name: str) -> float:
    with urlopen(f"http://{address}:7413/metrics", timeout=TIMEOUT) as response:
        lines = response.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def join(name: str, invitation: str = "node invite") -> None:
    """Starts a voter with the join token that the command `invitation` prints."""
    address, pipe = VOTERS[name], Path(f"{name}.token")
    os.mkfifo(pipe)
    command = f"chancery join --dir {name} --token - --serve {listening(address)} <{pipe}"
    serve(name, f"sh -c 'exec env -u CHANCERY_PROFILE {command}'", "")
    chancery(f"{invitation} --name {name} --host {address} >{pipe}")
    pipe.unlink()


def start_voters(settings: str, timers: str = "") -> None:
    """Creates the cluster. `settings` are lines for node.toml, and `timers` options of `settings set`."""
    # A starting node is unready until cached copies of the JWKS have expired, so keep the cache time short.
    options = f"--issuer-url https://{BALANCER}:7411 --jwks-max-age 1s"
    join("n1", f"init --trust-domain example.org --operator admin {options}")
    os.environ["CHANCERY_PROFILE"] = str(ROOT.parent)
    join("n2")
    join("n3")
    if timers:
        chancery(f"settings set {timers} --until nodes")
    reconfigure_voters(settings)
    chancery("owner add payments")


def reconfigure_voters(settings: str) -> None:
    for name in VOTERS:
        stop(name)
        Path(f"{name}/drill.toml").write_text(f"{Path(f'{name}/node.toml').read_text()}\n{settings}\n")
        restart_voter(name)


def stop(name: str) -> None:
    servers[name].terminate()
    servers[name].wait(TIMEOUT)


def restart_voter(name: str, binary: str = "chancery") -> None:
    serve(name, f"{binary} serve --config {name}/drill.toml", "")
    until(f"{name} was ready", lambda: is_ready(VOTERS[name]))


def only_voters_are_members() -> bool:
    return sorted(node["name"] for node in read("node list")) == list(VOTERS)


def create_pool(options: str) -> None:
    chancery(f"pool create drill --network 127.0.2.0/24 --secret pool.secret {options}")


def register(agent: str) -> None:
    chancery(f"agent key {agent}")
    options = f"--public-key {agent}/identity.pub --grant '{AUDIENCE} {SCOPE}' --until nodes"
    chancery(f"agent register {agent} --owner payments {options}")


@dataclass
class Replica:
    index: int
    node: int = 0
    # The ID of this replica's process, as found in `Token.minter` of the tokens that it mints.
    minter: str = ""
    is_killed: bool = False

    @property
    def name(self) -> str:
        return f"replica-{self.index}"

    @property
    def address(self) -> str:
        return f"127.0.2.{self.index}"

    @property
    def process(self) -> Popen[bytes]:
        return servers[self.name]

    def start(self, options: str = "", niceness: int = 0) -> float:
        """Starts the replica with only the pool's secret, as a new machine would. Returns the start time."""
        started = time.monotonic()
        options = f"--secret pool.secret --dir {self.name} {listening(self.address)} {options}"
        serve(self.name, f"nice -n {niceness} env -u CHANCERY_PROFILE chancery pool serve {options}", "")
        published.add(self.address)
        return started

    def check_running(self) -> None:
        assert self.process.poll() is None, f"{self.name} exited: {Path(f'{self.name}.log').read_text()}"

    def discard(self) -> None:
        """Waits for the process to exit, and then removes its DNS entry and its directory."""
        code = self.process.wait(TIMEOUT)
        assert self.is_killed or code == 0, f"{self.name} exited with code {code}"
        published.discard(self.address)
        shutil.rmtree(self.name)


def start_name_server() -> None:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.53", 53))

    def answer() -> None:
        while True:
            query, client = server.recvfrom(1500)
            question = query[12 : query.index(0, 12) + 5]
            addresses = sorted(published) if question == b"\4pool\7example\3org\0\0\1\0\1" else []
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4)
            records = b"".join(record + socket.inet_aton(address) for address in addresses)
            header = struct.pack("!5H", 0x8180, 1, len(addresses), 0, 0)
            server.sendto(query[:2] + header + question + records, client)

    threading.Thread(target=answer, daemon=True).start()


def start_balancer() -> None:
    """Starts HAProxy with the shipped configuration."""
    start_name_server()
    text = (EXAMPLES / "load-balancer/haproxy-pool.cfg").read_text()
    changes = {"10.0.1.": "127.0.1.", "bind :": "bind 127.0.0.1:", "maxconn 9000": "maxconn 400"}
    for old, new in (changes | {"/etc/chancery/root.pem": str(ROOT)}).items():
        text = text.replace(old, new)
    Path("haproxy.cfg").write_text(text)
    run_haproxy()


def run_haproxy() -> None:
    libraries = ":".join(map(str, TOOLS.glob("haproxy/usr/lib/*-linux-gnu")))
    program = shutil.which("haproxy") or TOOLS / "haproxy/usr/sbin/haproxy"
    serve("haproxy", f"env LD_LIBRARY_PATH={libraries} {program} -db -f haproxy.cfg", 7411)
