"""Network faults for the reuse drill: a relay that delays and reorders, and partitions of nodes."""

import asyncio
import random
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import cluster
from harness.processes import run, servers

RELAY_PORT = 7611


class Relay:
    """Passes TCP to the balancer. Each piece is delayed, so one connection can overtake another."""

    # The least and the greatest delay in each direction, in seconds.
    delay = (0.0, 0.0)

    def __init__(self) -> None:
        loop = asyncio.new_event_loop()
        loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", RELAY_PORT))
        threading.Thread(target=loop.run_forever, daemon=True).start()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            answers, upstream = await asyncio.open_connection("127.0.0.1", 7411)
            await asyncio.gather(self._copy(reader, upstream), self._copy(answers, writer))
        writer.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop, due = asyncio.get_running_loop(), 0.0
        with suppress(OSError):
            while data := await reader.read(1 << 17):
                # The pieces of one connection stay in order.
                due = max(due + 1e-6, loop.time() + random.uniform(*self.delay))
                loop.call_at(due, writer.write, data)
        loop.call_at(due + 1e-6, writer.close)


@contextmanager
def partition(node: str) -> Iterator[None]:
    """Cuts a node off from its peers. Services still reach it.

    All nodes connect from one address, so this drops the node's present connections, and every new one.
    """
    run("nft add table ip cut && nft 'add chain ip cut input { type filter hook input priority 0; }'")
    run("nft add rule ip cut input tcp dport 7412 tcp flags syn drop")
    sockets = run("ss --tcp --numeric --processes --no-header dport = :7412")
    ports = re.findall(rf":(\d+) +\S+:7412 .*pid={servers[node].pid},", sockets)
    for rule in [f"ip daddr {cluster.NODES[node]}", *(f"tcp sport {port}" for port in ports)]:
        run(f"nft add rule ip cut input tcp dport 7412 {rule} drop")
    try:
        yield
    finally:
        run("nft delete table ip cut")
