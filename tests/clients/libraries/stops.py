"""The reuse drill: stops agents that call services in three languages, during faults. See README.md."""

import json
import random
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from typing import NamedTuple

import cluster
import jwt
import network
import targets
import wire
from harness.cluster import chancery
from harness.processes import until
from targets import Target

LANGUAGES = ["python", "typescript", "java"]
AGENTS = [f"agent-{number}" for number in range(20)]
# A call that was accepted is counted under its token. Each process's latest counts are kept too.
accepted: Counter[str] = Counter()
# A call that was accepted, and then stopped while it ran, is logged as either accepted or refused.
interrupted: Counter[str] = Counter()
stats: dict[tuple[str, int], wire.ReuseStats] = {}
lock = threading.Lock()


class Call(NamedTuple):
    began: float
    status: int
    is_interrupted: bool


@dataclass
class Caller:
    """One token, and the calls that were made with it."""

    service: Target
    token: str
    is_bound: bool
    calls: list[Call] = field(default_factory=list)

    def call(self) -> None:
        headers = [f"Authorization: Bearer {self.token}"]
        if self.is_bound:
            proof = wire.proof("GET", f"{self.service.audience}/accounts", self.token)
            headers = [f"Authorization: DPoP {self.token}", f"DPoP: {proof}"]
        began = time.time()
        answer = wire.send(self.service.port, "GET", self.service.path, headers)
        is_interrupted = answer.status == 403 and json.loads(answer.body)["error"] == "stopped"
        self.calls.append(Call(began, answer.status, is_interrupted))
        if is_interrupted:
            with lock:
                interrupted[self.token] += 1
        if answer.status == 200:
            counts = wire.reuse_stats(answer)
            key = self.service.name, counts.process
            with lock:
                accepted[self.token] += 1
                stats[key] = max(counts, stats.get(key, counts), key=lambda it: it.hits + it.misses)


def callers_of(agent: str, services: list[Target]) -> list[Caller]:
    """Every second agent binds its tokens with DPoP."""
    header = {"alg": "ES256"} if AGENTS.index(agent) % 2 else None
    forms = [{"resource": service.audience, "scope": "read"} for service in services]
    tokens = [wire.mint(f"profiles/{agent}", form, header) for form in forms]
    return [Caller(service, token, bool(header)) for service, token in zip(services, tokens, strict=True)]


@contextmanager
def calling(callers: list[Caller], pause: float) -> Iterator[None]:
    """Keeps calling during the block, and calls four more times as soon as it ends."""
    is_over = threading.Event()

    def repeat(caller: Caller) -> None:
        while not is_over.wait(random.uniform(0, 2 * pause)):
            caller.call()
        for _ in range(4):
            caller.call()

    with ThreadPoolExecutor(len(callers)) as pool:
        running = [pool.submit(repeat, caller) for caller in callers]
        try:
            yield
        finally:
            is_over.set()
    for each in running:
        each.result()


def succeed(*arguments: str) -> float:
    """Repeats a command until it succeeds, and returns the time at which it did."""
    command = ["chancery", *arguments, "--reason=drill"]
    until(str(arguments), lambda: subprocess.run(command, capture_output=True).returncode == 0)
    return time.time()


def stop_once(agent: str, services: list[Target], pause: float) -> tuple[list[Caller], float]:
    callers = callers_of(agent, services)
    with calling(callers, pause):
        time.sleep(random.uniform(1, 1.5))
        returned = succeed("stop", agent)
    succeed("resume", agent, "--until=nodes")
    return callers, returned


def totals(service: Target) -> tuple[int, int]:
    with lock:
        own = [counts for (name, _), counts in stats.items() if name == service.name]
    return sum(counts.hits for counts in own), sum(counts.misses for counts in own)


def measure_hits(services: list[Target], relay: network.Relay) -> bool:
    relay.delay = (0.05, 0.05)
    with calling([caller for agent in AGENTS for caller in callers_of(agent, services)], 0.2):
        time.sleep(10)
        before = [totals(service) for service in services]
        time.sleep(30)
        after = [totals(service) for service in services]
    rates = []
    for service, (hits, misses), (later_hits, later_misses) in zip(services, before, after, strict=True):
        calls = later_hits + later_misses - hits - misses
        rates.append((later_hits - hits) / calls)
        print(f"{service.name}: with 100 ms of delay, {rates[-1]:.2%} of {calls} repeated calls were hits")
    return min(rates) >= 0.99


def measure_latency(services: list[Target], relay: network.Relay) -> None:
    """Prints the times from the sending of a stop, for one agent at a time, without faults."""
    relay.delay = (0, 0)
    last_acceptances, returns = defaultdict(list), []
    for _ in range(15):
        callers, returned = stop_once(AGENTS[0], services, 0.003)
        entries = json.loads(chancery("history --limit 20 --output json"))
        entry = max((it for it in entries if it["command"] == "SUSPEND"), key=lambda it: it["revision"])
        # A request's ID begins with the time at which the command created it.
        sent = int(entry["request_id"].partition("-")[0]) / 1000
        returns.append(returned - sent)
        for caller in callers:
            last = max(call.began for call in caller.calls if call.status == 200)
            last_acceptances[caller.service.name].append(last - sent)
    for name, times in [*last_acceptances.items(), ("`stop` returned", returns)]:
        median_ms, worst_ms = statistics.median(times) * 1000, max(times) * 1000
        print(f"{name}: {median_ms:.0f} ms after a stop, at most {worst_ms:.0f}")


def inject_faults(services: list[Target], is_over: threading.Event, injected: Counter[str]) -> None:
    while not is_over.wait(3):
        fault = ["freeze", "kill", "freeze", "partition"][injected.total() % 4]
        node = random.choice(list(cluster.NODES))
        injected[fault] += 1
        if fault == "freeze":
            frozen = [f"{service.name}-service" for service in services]
            for number in (signal.SIGSTOP, signal.SIGCONT):
                for name in frozen:
                    cluster.signal_tree(name, number)
                time.sleep(3)
        elif fault == "kill":
            cluster.kill_node(node)
            time.sleep(3)
            cluster.restart_nodes()
            time.sleep(10)
        else:
            with network.partition(node):
                time.sleep(10)
            time.sleep(10)


def stop_many(services: list[Target], relay: network.Relay, stops: int) -> bool:
    relay.delay = (0, 0.1)
    is_over, injected = threading.Event(), Counter[str]()
    before = sum(totals(service)[0] for service in services)

    def stop_repeatedly(agent: str) -> list[tuple[list[Caller], float]]:
        return [stop_once(agent, services, 0.25) for _ in range(stops // len(AGENTS))]

    with ThreadPoolExecutor(len(AGENTS) + 1) as pool:
        faults = pool.submit(inject_faults, services, is_over, injected)
        try:
            rounds = [it for of_agent in pool.map(stop_repeatedly, AGENTS) for it in of_agent]
        finally:
            is_over.set()
        faults.result()
    later = [
        (caller.service.name, 200 if call.is_interrupted else call.status)
        for callers, returned in rounds
        for caller in callers
        for call in caller.calls
        if call.began > returned
    ]
    hits = sum(totals(service)[0] for service in services) - before
    print(f"{len(rounds)} stops, {hits} hits, and the faults {dict(injected)}")
    print("calls that started after `stop` had returned, by status:", dict(sorted(Counter(later).items())))
    return hits > len(rounds) and all(status != 200 for _, status in later)


def by_id(calls: Counter[str]) -> Counter[str]:
    ids = {token: jwt.decode(token, options={"verify_signature": False})["jti"] for token in calls}
    return Counter({ids[token]: count for token, count in calls.items()})


def compare_log() -> bool:
    """Compares each token's accepted calls with the call log, once the services have closed their reports."""
    time.sleep(20)
    command = "chancery calls --each --limit 0 --outcome accepted --output json"
    done = subprocess.run(command.split(), capture_output=True, text=True)
    logged: Counter[str] = Counter()
    for record in json.loads(done.stdout):
        logged[record["token_id"]] += record["count"]
    seen = by_id(accepted)
    missing, repeated = (seen - logged).total(), (logged - seen - by_id(interrupted)).total()
    print(f"of {seen.total()} accepted calls, the log lacks {missing}, and has {repeated} too many")
    print(f"{interrupted.total()} more calls were stopped while they ran")
    print("the search reported:", done.stderr.strip()[:2000] or "no gap")
    return not repeated and (not missing or "gap" in done.stderr)


def start(programs: Path) -> list[Target]:
    services = [it for it in targets.load(LANGUAGES, programs) if it.name.endswith("-cold")]
    cluster.start()
    targets.register(services)
    for agent in AGENTS:
        chancery(f"agent key profiles/{agent}")
        key = f"--public-key profiles/{agent}/identity.pub"
        chancery(f"agent register {agent} --owner programs --grant-set all {key}")
    for service in services:
        service.environment |= {"WORKERS": "2", "CHANCERY_URL": f"https://localhost:{network.RELAY_PORT}"}
        service.start()
        caller = callers_of(AGENTS[0], [service])[0]

        def is_ready(caller: Caller = caller) -> bool:
            with suppress(OSError, HTTPException):
                caller.call()
            return bool(accepted[caller.token])

        until(f"{service.name} accepted a call", is_ready)
    return services


def main(programs: str, stops: str = "1000") -> int:
    relay = network.Relay()
    services = start(Path(programs))
    measure_latency(services, relay)
    results = [measure_hits(services, relay), stop_many(services, relay, int(stops)), compare_log()]
    print("passed" if all(results) else "FAILED")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
