"""Nodes with DNS names, and two name servers: one that answers, and one that is silent."""

import os
import socket
import struct
import threading
from collections.abc import Callable
from pathlib import Path

from harness.cluster import chancery
from harness.processes import TIMEOUT, run, serve, servers, until

SILENT, WORKING = "127.0.0.52", "127.0.0.53"
# The address of each host under corp.test.
addresses = {"gateway": "127.0.0.1"}


def use_name_servers(*names: str) -> None:
    Path("/etc/resolv.conf").write_text("".join(f"nameserver {name}\n" for name in names))


def start_name_servers() -> None:
    silent, working = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
    silent.bind((SILENT, 53))
    working.bind((WORKING, 53))

    def answer(_open: socket.socket) -> None:
        while True:
            query, client = working.recvfrom(1500)
            question = query[12 : query.index(0, 12) + 5]
            address, record = addresses.get(question[1 : 1 + question[0]].decode()), b""
            if address and question[-4:-2] == b"\0\1":
                record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
            header = struct.pack("!5H", 0x8180 if address else 0x8183, 1, bool(record), 0, 0)
            working.sendto(query[:2] + header + question + record, client)

    threading.Thread(target=answer, args=[silent], daemon=True).start()
    use_name_servers(WORKING)


def start_node(number: int) -> None:
    name = f"n{number}"
    serve(name, f"chancery serve --config {name}/node.toml", "")
    url = f"http://{addresses[name]}:7413/readyz"
    until(f"{name} was ready", lambda: run(f"curl -sfo /dev/null {url} && echo yes", check=False))


def add_node(number: int) -> None:
    name = f"n{number}"
    address = addresses[name] = f"127.0.1.{number}"
    invite = f"node invite --name {name} --host {name}.corp.test"
    if number == 1:
        invite = "init --name n1 --host n1.corp.test --trust-domain example.org --operator admin"
        invite += " --issuer-url https://n1.corp.test:7411"
    listen = f"--api-listen {address}:7411 --peer-listen {address}:7412 --admin-listen {address}:7413"
    os.mkfifo(f"{name}.token")
    join = f"exec env -u CHANCERY_PROFILE chancery join --dir {name} --token - --serve {listen} <{name}.token"
    serve(name, f"sh -c '{join}'", "")
    chancery(f"{invite} >{name}.token")
    os.environ["CHANCERY_PROFILE"] = str(Path("chancery-profile").resolve())


def restart_node(number: int, edit: Callable[[str], str] = str) -> None:
    """Restarts a node, with the changes that `edit` makes to its configuration."""
    node, configuration = servers[f"n{number}"], Path(f"n{number}/node.toml")
    node.terminate()
    node.wait(TIMEOUT)
    configuration.write_text(edit(configuration.read_text()))
    start_node(number)


def move_node(number: int) -> None:
    def edit(configuration: str) -> str:
        addresses[f"n{number}"] = f"127.0.2.{number}"
        return configuration.replace("127.0.1.", "127.0.2.")

    restart_node(number, edit)
