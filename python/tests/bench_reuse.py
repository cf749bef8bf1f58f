"""Measures the CPU time that checking a token adds to a service, with and without reuse.

`python/check.sh DIR --bench-reuse [ROUNDS [TOKENS]]` starts a node, and a FastAPI and a Flask
service for each way of checking. It calls them in alternating rounds, and prints medians.

The baseline for FastAPI is release 0.12.0, from Git. That release has no WSGI middleware, so the
baseline for Flask is this package without reuse.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
import timeit
import tracemalloc
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any
from unittest.mock import patch
from urllib.request import urlopen

import aiohttp
import jwt
from cryptography.hazmat.primitives.asymmetric import ec

import chancery
from authority import ROOT, Authority, Process, free_port
from chancery._http import Request
from chancery._minting import Wanted
from chancery._signing import proof

BASELINE = "41b1f43f"
FRAMEWORKS, WAYS = ("FastAPI", "Flask"), ("unprotected", "baseline", "reuse")
CALLS, CONNECTIONS = 400, 4
LEAD_IN_SECONDS, REPORT_SECONDS = 0.5, 2.0
"""A turn of hits lasts for a whole interval of reports, and several renewals."""
Service = tuple[str, str]


def serve(framework: str, way: str, url: str, profile: str, port: str) -> None:
    options: dict[str, Any] = {"reuse": True} if way == "reuse" else {}
    cluster = chancery.Cluster(profile=profile, **options)

    def usage() -> dict[str, float]:
        hits = cluster.reuse_stats().hits if way == "reuse" else 0
        return {"cpu": time.process_time(), "hits": hits}

    app: Any
    if framework == "FastAPI":
        import uvicorn
        from fastapi import FastAPI

        async def read() -> int:
            return 42

        app = FastAPI()
        app.get("/mcp/a")(read)
        app.get("/usage")(usage)
        if way != "unprotected":
            app = chancery.protect(app, url, "read", public=["/usage"], cluster=cluster)
        uvicorn.run(app, port=int(port), access_log=False, lifespan="off")
        return
    from flask import Flask
    from gunicorn.app.base import BaseApplication  # type: ignore[import-untyped]

    from chancery import wsgi

    app = Flask(__name__)
    app.get("/mcp/a")(lambda: "42")
    app.get("/usage")(usage)
    if way != "unprotected":
        app = wsgi.protect(app, url, "read", public=["/usage"], cluster=cluster)

    class Server(BaseApplication):  # type: ignore[misc]
        def load_config(self) -> None:
            self.cfg.set("bind", f"127.0.0.1:{port}")
            self.cfg.set("threads", CONNECTIONS)
            self.cfg.set("control_socket_disable", True)

        def load(self) -> Any:
            return app

    Server().run()


def lasting(seconds: float, tokens: Iterator[str]) -> Iterator[str]:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield next(tokens)


class Bench:
    def __init__(self, url: str, ports: dict[Service, int], rounds: int) -> None:
        self._url, self._ports, self._rounds = url, ports, rounds

    def usage(self, service: Service) -> dict[str, float]:
        with urlopen(f"http://127.0.0.1:{self._ports[service]}/usage") as response:
            return dict(json.load(response))

    async def load(self, service: Service, scheme: str, tokens: Iterable[str]) -> int:
        """Returns the number of calls."""
        counter = itertools.count()
        waiting, url = iter(tokens), f"http://127.0.0.1:{self._ports[service]}/mcp/a"

        async def calls(session: aiohttp.ClientSession) -> None:
            for token in waiting:
                next(counter)
                headers = {"authorization": f"{scheme} {token}"}
                if scheme == "DPoP":
                    headers["dpop"] = proof("GET", f"{self._url}/a", token=token)
                assert (text := await (await session.get(url, headers=headers)).text()) == "42", (
                    text
                )

        async with aiohttp.ClientSession() as session:
            await asyncio.gather(*(calls(session) for _ in range(CONNECTIONS)))
        return next(counter)

    def compare(self, title: str, scheme: str, tokens: list[str], *, are_known: bool) -> None:
        """Calls every service with the same tokens, which each round takes in turn."""
        costs: dict[Service, list[float]] = defaultdict(list)
        hits: dict[Service, float] = defaultdict(float)
        known = itertools.cycle(tokens)
        for number in range(self._rounds):
            order = [it for way in WAYS[:: (-1) ** number] for it in self._ports if way in it]
            for service in order:
                is_hit = are_known and "reuse" in service
                fresh = tokens[number * CALLS :][:CALLS]
                lead_in = lasting(LEAD_IN_SECONDS, known) if is_hit else tokens[-1:] * 20
                asyncio.run(self.load(service, scheme, lead_in))
                before = self.usage(service)
                chosen = itertools.islice(known, CALLS) if are_known else fresh
                turn = lasting(REPORT_SECONDS, known) if is_hit else chosen
                count = asyncio.run(self.load(service, scheme, turn))
                after = self.usage(service)
                costs[service].append((after["cpu"] - before["cpu"]) / count * 1e6)
                hits[service] += (after["hits"] - before["hits"]) / count / self._rounds
        for framework in FRAMEWORKS:
            bare, baseline, reusing = (median(costs[framework, way]) for way in WAYS)
            ratio, hit_rate = (reusing - bare) / (baseline - bare), hits[framework, "reuse"]
            figures = f"{bare:12.0f}{baseline:10.0f}{reusing:7.0f}{ratio:13.2f}{hit_rate:6.0%}"
            print(f"{title:26}{framework:8}{figures}", flush=True)

    def warm(self, scheme: str, tokens: list[str]) -> None:
        for framework in FRAMEWORKS:
            asyncio.run(self.load((framework, "reuse"), scheme, tokens))


def mint(cluster: chancery.Cluster, url: str, count: int, *, dpop: bool) -> list[str]:
    wanted = Wanted((("resource", url),), dpop)
    answers = (cluster._minter._mint(wanted, time.monotonic() + 60) for _ in range(count))
    return [it.json()["access_token"] for it in answers]


def signature_microseconds() -> float:
    algorithm, key = jwt.get_algorithm_by_name("ES256"), ec.generate_private_key(ec.SECP256R1())
    signed = bytes(400), key.public_key(), algorithm.sign(bytes(400), key)
    timer = timeit.Timer(lambda: algorithm.verify(*signed), timer=time.process_time)
    return median(timer.repeat(5, 200)) / 200 * 1e6


def cache_megabytes(url: str, profile: Path, token: str) -> float:
    """Fills a cache with copies of a node's answer, each with a new key and one new tag."""
    from chancery._verdicts import MAX_VERDICTS  # The baseline has no such module.

    direct = chancery.Cluster(profile=profile, reuse=True)._direct
    assert direct.reuse
    request = Request.json("/verify", {"resource": url, "token": token})
    for _ in range(2):  # The first answer says `forget`.
        answer, said, _ = direct.reuse.ask(request, time.monotonic() + 60)

    def copy(prepare: Any, deadline: float) -> Any:
        copied = json.loads(json.dumps(said))
        copied["reuse"]["tags"][0] = os.urandom(8).hex()
        return answer, copied

    with patch.object(direct, "ask", copy):
        tracemalloc.start()
        for _ in range(MAX_VERDICTS):
            direct.reuse.ask(request, 0, os.urandom(32))
        return tracemalloc.get_traced_memory()[0] / 1e6


def start(stack: ExitStack, directory: Path, url: str) -> dict[Service, int]:
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", BASELINE, "python/src"])
    subprocess.run(["tar", "-xC", directory], input=archive, check=True)
    ports = {(framework, way): free_port() for framework in FRAMEWORKS for way in WAYS}
    for service, port in ports.items():
        is_old = service == ("FastAPI", "baseline")
        env = {"PYTHONPATH": str(directory / "python/src")} if is_old else {}
        command = sys.executable, __file__, *service, url, str(directory / "service"), str(port)
        ready = "Uvicorn running" if "FastAPI" in service else "Booting worker"
        stack.callback(Process(*command, env=env, ready=ready).terminate)
    return ports


def measure(rounds: int = 5, count: int = 10_000) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        authority = Authority(directory)
        stack.callback(authority.node.end)
        url = authority.url
        authority.agent("caller", f"{url} read bearer ttl=15m").endpoint.end()
        cluster = chancery.Cluster(profile=directory / "caller")
        bench = Bench(url, start(stack, directory, url), rounds)
        print("CPU time for a call, in µs. The ratio is of the time added to an unprotected call.")
        print(f"{'':34} unprotected  baseline  reuse        ratio  hits")
        for scheme in ("Bearer", "DPoP"):
            tokens = mint(cluster, url, count, dpop=scheme == "DPoP")
            bench.compare(f"{scheme}, first use", scheme, tokens, are_known=False)
            bench.warm(scheme, tokens[rounds * CALLS :])
            bench.compare(f"{scheme}, {count} known tokens", scheme, tokens, are_known=True)
            tokens = mint(cluster, url, 10, dpop=scheme == "DPoP")
            bench.warm(scheme, tokens)
            bench.compare(f"{scheme}, 10 known tokens", scheme, tokens, are_known=True)
        print(f"One bare ES256 signature check: {signature_microseconds():.0f} µs")
        token = mint(cluster, url, 1, dpop=False)[0]
        megabytes = cache_megabytes(url, directory / "service", token)
        print(f"The cache at its limit: {megabytes:.1f} MB")


if len(sys.argv) > 3:
    serve(*sys.argv[1:])
else:
    measure(*map(int, sys.argv[1:]))
