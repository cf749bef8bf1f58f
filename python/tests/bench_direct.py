"""Compares a FastAPI service's CPU time per request across the ways to check a token.

`python/check.sh DIR --bench-direct [ROUNDS]` starts a node, and one service for each way of
checking. It calls the services in alternating rounds. The result includes the workload agent's CPU
time, but not the node's.
"""

from __future__ import annotations

import asyncio
import ssl
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

import aiohttp
import httpx
import uvicorn
from fastapi import FastAPI

from authority import Authority, Endpoint, Process, free_port
from chancery import Auth, Cluster, protect
from chancery._asgi import ASGIApp, Receive, Scope, Send

WAYS = ["unprotected", "httpx", "aiohttp", "direct", "workload agent"]
REQUESTS = 400
CALL = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "pay"}}


def introspecting(app: ASGIApp, library: str, url: str, profile: Path) -> ASGIApp:
    """Wrap `app` in a minimal hand-written introspection check, as a baseline.

    It reuses its connections, which have mutual TLS.
    """
    tls = ssl.create_default_context(cafile=profile / "root.pem")
    tls.load_cert_chain(profile / "identity.pem", profile / "identity.key")
    endpoint = f"{Cluster(profile=profile)._nodes.name}/oauth/introspect"
    client = httpx.AsyncClient(verify=tls)
    session = cache(lambda: aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls)))

    async def checked(scope: Scope, receive: Receive, send: Send) -> None:
        token = dict(scope["headers"])[b"authorization"].decode().removeprefix("Bearer ")
        form = {"token": token, "resource": url, "scope": "read"}
        if library == "httpx":
            answer = (await client.post(endpoint, data=form)).json()
        else:
            answer = await (await session().post(endpoint, data=form)).json()
        assert answer["active"]
        await app(scope, receive, send)

    return checked


def serve(way: str, url: str, directory: Path, port: int) -> None:
    api, profile = FastAPI(), directory / "service"

    @api.get("/")
    async def read() -> int:
        return 42

    @api.post("/")
    async def call(message: dict[str, Any]) -> int:
        return 42

    app: ASGIApp = api
    if way == "direct":
        app = protect(api, url, "read", cluster=Cluster(profile=profile))
    elif way == "workload agent":
        app = protect(api, url, "read", socket=directory / "service.sock")
    elif way != "unprotected":
        app = introspecting(api, way, url, profile)
    uvicorn.run(app, port=port, access_log=False, lifespan="off")


def cpu_seconds(process: Process) -> float:
    """The CPU time that a process has used.

    Linux derives the ID of a process's CPU clock from its PID: see clock_getcpuclockid(3).
    """
    return time.clock_gettime(~process._process.pid << 3 | 2)


async def load(port: int, token: str, method: str, connections: int) -> None:
    async def calls(session: aiohttp.ClientSession) -> None:
        for _ in range(REQUESTS // connections):
            body = CALL if method == "POST" else None
            response = await session.request(method, f"http://127.0.0.1:{port}/", json=body)
            assert await response.text() == "42"

    async with aiohttp.ClientSession(headers={"authorization": f"Bearer {token}"}) as session:
        await asyncio.gather(*(calls(session) for _ in range(connections)))


def measure(rounds: int) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        authority = Authority(directory)
        stack.callback(authority.node.end)
        authority.agent("caller", f"{authority.url} read bearer").endpoint.end()
        auth = Auth(authority.url, cluster=Cluster(profile=directory / "caller"))
        sidecar = Endpoint(directory / "service.sock", directory / "service")
        stack.callback(sidecar.end)
        ports = {way: free_port() for way in WAYS}
        processes = {}
        for way, port in ports.items():
            command = (sys.executable, __file__, way, authority.url, str(directory), str(port))
            processes[way] = [Process(*command, ready="Uvicorn running")]
            stack.callback(processes[way][0].end)
        processes["workload agent"].append(sidecar.process)
        for method, connections in [("GET", 1), ("GET", 8), ("POST", 1), ("POST", 8)]:
            costs: dict[str, list[float]] = {way: [] for way in WAYS}
            for number in range(rounds + 1):  # The first round warms up.
                for way in WAYS if number % 2 else reversed(WAYS):
                    before = sum(map(cpu_seconds, processes[way]))
                    asyncio.run(load(ports[way], auth.token(), method, connections))
                    costs[way].append((sum(map(cpu_seconds, processes[way])) - before) / REQUESTS)
            print(f"{method}, connections: {connections}. Median CPU time, and its ratio to httpx:")
            for way, each in costs.items():
                ratios = [a / b for a, b in zip(each[1:], costs["httpx"][1:], strict=True)]
                print(
                    f"  {way:15}{statistics.median(each[1:]) * 1e6:6.0f} µs"
                    f"  {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                )


if len(sys.argv) > 2:
    serve(sys.argv[1], sys.argv[2], Path(sys.argv[3]), int(sys.argv[4]))
else:
    measure(int(sys.argv[1]) if sys.argv[1:] else 5)
