"""Measures the CPU time that three nodes spend on 1,000 simulated processes whose calls are all hits."""

import asyncio
import json
import os
import random
import ssl
import time
from collections import Counter
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import cluster
from harness.cluster import chancery
from harness.processes import servers

AUDIENCE = "https://ledger.example"
PROCESSES, CALLS_A_SECOND, REPORT_SECONDS = 1000, 28, 2
RAMP_SECONDS, MEASURED_SECONDS = 10, 20
done: Counter[str] = Counter()


class Connection:
    """A minimal HTTP/1.1 client, so that one core can simulate all processes."""

    async def open(self, context: ssl.SSLContext, number: int) -> Connection:
        address = list(cluster.NODES.values())[number % len(cluster.NODES)]
        self._reader, self._writer = await asyncio.open_connection(address, 7411, ssl=context)
        return self

    async def post(self, path: str, body: str, header: str) -> dict[str, Any]:
        head = f"POST {path} HTTP/1.1\r\nhost: node\r\n{header}\r\ncontent-length: {len(body)}\r\n\r\n"
        self._writer.write((head + body).encode())
        head = (await self._reader.readuntil(b"\r\n\r\n")).decode()
        length = int(head.partition("content-length: ")[2].partition("\r")[0])
        answer = dict(json.loads(await self._reader.readexactly(length)))
        done[path if head.startswith("HTTP/1.1 200") else f"{path}: {answer}"[:200]] += 1
        return answer


def context_of(profile: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=cluster.ROOT)
    context.load_cert_chain(f"{profile}/identity.pem", f"{profile}/identity.key")
    return context


async def renew(connection: Connection) -> None:
    position = "none"
    while True:
        answer = await connection.post("/v1/lease", "{}", f"chancery-lease: {position}")
        position = answer.get("lease", {}).get("position", position)


async def report(connection: Connection, process: int, tokens: list[str]) -> None:
    """Sends one entry for each call, which is the most that a package sends."""
    due = time.monotonic()
    for sequence in range(1, 1_000_000):
        call = json.dumps({"time_ms": int(time.time() * 1000), "method": "GET", "outcome": "accepted"})
        counts = Counter(random.choices(tokens, k=CALLS_A_SECOND * REPORT_SECONDS))
        entries = ",".join(
            f'{{"resource":"{AUDIENCE}","token":"{token}","calls":[{",".join([call] * count)}]}}'
            for token, count in counts.items()
        )
        number = json.dumps({"process": process, "sequence": sequence, "open": True})
        body = f'{{"number":{number},"tokens":[{entries}]}}'
        await connection.post("/v1/calls", body, "content-type: application/json")
        due += REPORT_SECONDS
        await asyncio.sleep(due - time.monotonic())


async def simulate(process: int, context: ssl.SSLContext, tokens: list[str]) -> None:
    await asyncio.sleep(RAMP_SECONDS * process / PROCESSES)
    renewals, reports = [await Connection().open(context, process) for _ in range(2)]
    await asyncio.gather(renew(renewals), report(reports, process, tokens))


def cpu_seconds() -> float:
    stats = [Path(f"/proc/{servers[node].pid}/stat").read_text() for node in cluster.NODES]
    ticks = sum(int(field) for stat in stats for field in stat.rpartition(")")[2].split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


async def measure(what: str) -> None:
    done.clear()
    before, began = cpu_seconds(), time.monotonic()
    await asyncio.sleep(MEASURED_SECONDS)
    seconds = time.monotonic() - began
    rates = {name: round(count / seconds) for name, count in done.items()}
    print(f"{what}: {(cpu_seconds() - before) / seconds:.2f} cores, for these requests a second: {rates}")


async def main() -> None:
    cluster.start()
    for kind, name in [("agent", "billing"), ("service", "ledger")]:
        chancery(f"{kind} key {name}")
    chancery("owner add programs")
    grant = f"--grant '{AUDIENCE} read bearer ttl=15m'"
    chancery(f"agent register billing --owner programs --public-key billing/identity.pub {grant}")
    chancery(f"service add ledger --audience {AUDIENCE} --public-key ledger/identity.pub --until nodes")
    client = await Connection().open(context_of("billing"), 0)
    form = urlencode({"grant_type": "client_credentials", "resource": AUDIENCE, "scope": "read"})
    kind = "content-type: application/x-www-form-urlencoded"
    minted = [(await client.post("/oauth/token", form, kind))["access_token"] for _ in range(10_000)]
    await measure("idle")
    tokens, context = minted[:10], context_of("ledger")
    async with asyncio.TaskGroup() as group:
        processes = [group.create_task(simulate(number, context, tokens)) for number in range(PROCESSES)]
        await asyncio.sleep(RAMP_SECONDS + 5)
        await measure("10 tokens")
        tokens[:] = minted
        await asyncio.sleep(RAMP_SECONDS)
        await measure("10,000 tokens")
        for process in processes:
            process.cancel()


if __name__ == "__main__":
    asyncio.run(main())
