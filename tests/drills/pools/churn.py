"""A pool grows from nothing and shrinks again behind HAProxy, under load: churn.py [ROUNDS [REPLICAS]].

In each round a third of the replicas are killed, and the others are stopped. The leader is killed once. No
exporter runs until the end, when a voter has lost its disk too.
"""

import json
import os
import re
import shutil
import signal
import statistics
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import deployment
from clients import CALL_SECONDS, GrpcClient, Load, MintError
from deployment import VOTERS, Replica, read
from harness.cluster import chancery
from harness.processes import TIMEOUT, eventually, run, servers, until

SETTINGS = "connection_max_age_seconds = 10"
# With more than this many replicas per CPU core, their heartbeats and lease renewals would leave the voters
# too little CPU time. The drill then uses SLOW_TIMERS, whose longer read lease makes suspensions take longer.
NODES_PER_CORE = 4
SLOW_TIMERS = "--freshness 4s --tick 300ms --heartbeat 250ms --election-min 750ms --election-max 1s"
STARTS_AT_ONCE = 6
REMOVE_AFTER_SECONDS = 20
ENFORCED_WITHIN_SECONDS = 10
MIRRORED_WITHIN_SECONDS = 5


def spread(seconds: list[float]) -> str:
    return f"{len(seconds)} times, median {statistics.median(seconds):.2f} s, longest {max(seconds):.2f} s"


def doctor() -> set[tuple[str | None, str]]:
    """Returns (node, message) for each problem that `chancery doctor` reports, with numbers masked."""
    problems = json.loads(run("chancery doctor --output json || [ $? -eq 6 ]"))
    problems = [problem for problem in problems if problem.get("severity") != "note"]
    return {(problem.get("node"), re.sub(r"\d+", "N", problem["what"])) for problem in problems}


def exported(table: str) -> list[dict[str, Any]]:
    files = Path("history", table).glob("*/*.jsonl")
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


def covers(gap: dict[str, Any], issued: int) -> bool:
    """Whether a gap (a period of lost records in the issuance log) includes the time `issued`."""
    since, end = (datetime.fromisoformat(gap.get(field, "1970-01-01T00:00Z")) for field in ("since", "time"))
    return int(since.timestamp()) <= issued <= end.timestamp()


class Drill:
    def __init__(self, size: int) -> None:
        self.size = size
        self.began = time.monotonic()
        self.replicas: list[Replica] = []
        self.load = Load()
        self.durations: dict[str, list[float]] = defaultdict(list)
        self.failures: list[str] = []
        # When nodes were killed or frozen.
        self.crashes: list[float] = []
        # When each killed node died, by its name in the exported logs, in seconds since the Unix epoch.
        self.deaths: dict[str, float] = {}
        # Maps a killed node's process ID (`Token.minter`) to its name in the exported logs (`node:N`). If a
        # token is missing from the export, the final check uses this map to look for a gap that is reported
        # for its node.
        self.origins: dict[str, str] = {}
        # Counts how nodes answered when asked to mint a token for the suspended agent.
        self.refusals: Counter[str] = Counter()
        self.suspending = threading.Lock()
        self.lost_voter = 0

        cores = len(os.sched_getaffinity(0))
        deployment.start_voters(SETTINGS, SLOW_TIMERS if size > NODES_PER_CORE * cores else "")
        deployment.start_balancer()
        # Allow one spare replica, because `doctor` warns about a full pool.
        deployment.create_pool(f"--max-size {size + 1} --remove-after {REMOVE_AFTER_SECONDS}s")
        Path("replica.toml").write_text(SETTINGS)
        for agent in ("billing", "victim"):
            deployment.register(agent)
        self.probes = {address: GrpcClient("victim", address) for address in VOTERS.values()}
        chancery("backup key")
        # Remember the problems that `doctor` reports before the drill, such as a nearly full disk, so that
        # later checks ignore them. Ignore each for all voters, because a voter that has just started may not
        # report it yet.
        self.known_problems = {(node, what) for _, what in doctor() for node in [*VOTERS, None]}
        self.known_problems.add((None, "no replica of pool drill serves"))

    def say(self, text: str) -> None:
        print(f"{time.strftime('%T')} {time.monotonic() - self.began:4.0f} s  {text}")

    def expect(self, holds: object, failure: str) -> None:
        if not holds:
            self.failures.append(failure)
            self.say(f"FAILED: {failure}")

    def suspend(self, thaw: Replica | None = None) -> None:
        """Suspends an agent, checks that no node mints for it, and resumes the agent."""

        def ask(address: str) -> str:
            try:
                self.probes[address].mint()
            except MintError as error:
                return error.reason
            self.expect(False, f"{address} minted for a suspended agent")
            return "minted"

        with self.suspending, ThreadPoolExecutor(8) as threads:
            began = time.monotonic()
            # After a crash, the default also waits up to 6 s for verifiers, which this drill does not have.
            state = read("suspend agent victim --reason drill --until nodes")["committed"]["state"]
            took = time.monotonic() - began
            if thaw:
                thaw.process.send_signal(signal.SIGCONT)
                self.refusals[f"{ask(thaw.address)} (just thawed)"] += 1
            self.refusals.update(threads.map(ask, list(self.probes)))
            self.durations["suspension"].append(took)
            is_in_time = state == "enforced" and took < ENFORCED_WITHIN_SECONDS
            self.expect(is_in_time, f"a suspension was {state} after {took:.1f} s")
            self.resume()

    def resume(self) -> None:
        """Resumes the agent. A request that was sent during an election may have to be sent again."""
        try:
            chancery("resume agent victim --reason drill")
        except AssertionError as error:
            # See the limits in docs/decisions/0019-order-by-request-time.md.
            if "[ASKED_BEFORE]" not in str(error):
                raise
            self.say("a resume was refused with ASKED_BEFORE, and is sent again")
            chancery("resume agent victim --reason drill")

    def operate(self, when: str) -> None:
        """Runs an operator's routine commands concurrently."""

        def timed(command: str) -> None:
            began = time.monotonic()
            try:
                if command == "doctor":
                    problems = doctor() - self.known_problems
                    assert not problems, f"doctor found {problems}"
                else:
                    chancery(command)
            except AssertionError as error:
                self.expect(False, f"while {when}: {error}")
            self.durations[" ".join(command.split()[:2])].append(time.monotonic() - began)

        backup = f"backup create backup-{time.time_ns()}.age --for backup.pub"
        with ThreadPoolExecutor() as threads:
            list(threads.map(timed, ["doctor", "node renew --all", backup]))

    def mint_at(self, address: str) -> str:
        """Retries until the node at `address` mints a token. Returns the ID of the minting process."""
        client, tokens = GrpcClient("billing", address), []

        def has_minted() -> bool:
            with suppress(MintError):
                tokens.append(client.mint())
            return bool(tokens)

        until(f"{address} minted", has_minted)
        client.close()
        self.load.tokens += tokens
        return tokens[0].minter

    def grow(self) -> list[Replica]:
        replicas = [Replica(len(self.replicas) + 1 + index) for index in range(self.size)]
        self.replicas += replicas
        began = time.monotonic()
        for first in range(0, self.size, STARTS_AT_ONCE):
            starting = replicas[first : first + STARTS_AT_ONCE]
            for replica in starting:
                # Lower the replica's priority: real replicas have their own machines, and take no CPU time
                # from the voters.
                replica.start("--config replica.toml", niceness=10)
                self.probes[replica.address] = GrpcClient("victim", replica.address)
            if replicas[self.size // 2] in starting:
                self.operate("replicas joined")
            for replica in starting:
                replica.minter = self.mint_at(replica.address)
        self.durations["all replicas mint"].append(time.monotonic() - began)
        numbers = {node["peer_address"]: node["number"] for node in read("node list")}
        for replica in replicas:
            replica.node = numbers[f"{replica.address}:7412"]

        seen = len(self.load.tokens)

        def all_have_load() -> bool:
            minters = {token.minter for token in self.load.tokens[seen:]}
            return all(replica.minter in minters for replica in replicas)

        until("each replica had served a client of the balancer", all_have_load)
        self.durations["all replicas have load"].append(time.monotonic() - began)
        self.say(f"{self.size} replicas serve clients of the balancer")
        return replicas

    def kill_the_leader(self) -> None:
        leader, number = next((node["name"], node["number"]) for node in read("node list") if node["leads"])
        # The killed leader loses records, which the export reports as a gap in its issuance log. Add the
        # leader to `origins`, so that the final check accepts its missing tokens.
        self.origins[self.mint_at(VOTERS[leader])] = f"node:{number}"
        self.crashes.append(time.monotonic())
        self.deaths[f"node:{number}"] = time.time()
        servers[leader].kill()
        servers[leader].wait(TIMEOUT)
        self.suspend()
        deployment.restart_voter(leader)
        self.say(f"killed the leader {leader}, and restarted it")

    def kill(self, replicas: list[Replica]) -> None:
        """Simulates crashes: freezes the first two replicas with SIGSTOP, and kills the others.

        Then checks that a replica that missed a suspension does not mint. To do so, it suspends an agent,
        wakes the first replica and asks it for a token. Finally, it kills that replica.
        """
        # Mint at each replica just before it dies, so that it has a mint that is not exported yet.
        for replica in replicas:
            self.origins[self.mint_at(replica.address)] = f"node:{replica.node}"
            self.crashes.append(time.monotonic())
            self.deaths[f"node:{replica.node}"] = time.time()
            replica.is_killed = True
            replica.process.send_signal(signal.SIGSTOP if replica in replicas[:2] else signal.SIGKILL)
        self.suspend(thaw=replicas[0])
        self.crashes.append(time.monotonic())
        replicas[0].process.kill()
        self.say(f"killed {len(replicas)} replicas, of which one is only frozen so far")

    def shrink(self, replicas: list[Replica], *, kills_the_leader: bool) -> None:
        killed, stopped = replicas[: self.size // 3], replicas[self.size // 3 :]
        self.kill(killed)
        self.operate("dead replicas were members")
        # Wait until calls affected by the crashes have ended, so that each broken connection can be
        # attributed to either a crash or a clean shutdown.
        time.sleep(max(0, self.crashes[-1] + CALL_SECONDS - time.monotonic()))
        began = time.monotonic()
        for replica in stopped:
            replica.process.terminate()
        if kills_the_leader:
            self.kill_the_leader()
        self.operate("replicas left")
        for replica in stopped:
            replica.discard()
        self.durations["stopped replicas exit"].append(time.monotonic() - began)
        until("only the voters were members", deployment.only_voters_are_members)
        self.durations["only voters are members"].append(time.monotonic() - began)
        for replica in killed:
            replica.process.kill()
            replica.discard()
        with self.suspending:
            for replica in replicas:
                self.probes.pop(replica.address).close()
        self.say(f"stopped {len(stopped)} replicas, and only the voters are members")

    def check_clients(self) -> None:
        load = self.load
        for kind, calls in load.calls.items():
            retries = Counter(retry.error.reason for retry in load.retries if retry.client == kind)
            detail = f", retries: {dict(retries)}" if retries else ""
            print(f"{kind}: {calls} mints, slowest {load.slowest[kind]:.2f} s{detail}")
        self.expect(len(load.calls) == 3, "a kind of client made no call")
        self.expect(not load.lost, f"{len(load.lost)} calls or suspensions were lost: {load.lost[:5]}")
        broken = [
            f"at {retry.at - self.began:.0f} s: {retry.error}"
            for retry in load.retries
            if retry.error.reason == "broken connection"
            and not any(0 <= retry.at - crash < CALL_SECONDS for crash in self.crashes)
        ]
        self.expect(not broken, f"{len(broken)} OAuth connections broke without a crash: {broken[:2]}")
        by_minter = Counter(token.minter for token in load.tokens)
        served = [by_minter[replica.minter] for replica in self.replicas]
        print(f"replicas minted {sum(served)} of {len(load.tokens)} tokens, each at least {min(served)}")
        print(f"answers for a suspended agent: {dict(self.refusals)}")

    def lose_a_voter(self) -> None:
        """Kills a voter, deletes its disk, and removes it."""
        name, number = next((node["name"], node["number"]) for node in read("node list") if not node["leads"])
        self.origins[self.mint_at(VOTERS[name])] = f"node:{number}"
        # If it was killed before, its later death is the one after which records may be missing.
        self.deaths[f"node:{number} again"] = time.time()
        servers[name].kill()
        servers[name].wait(TIMEOUT)
        shutil.rmtree(name)
        self.lost_voter = number
        removal = f"chancery node remove {number} --lost >/dev/null && echo done || true"
        until(f"{name} was removed", lambda: run(removal))
        for survivor in VOTERS.keys() - {name}:
            chancery(f"records verify --data-dir {survivor}")
        self.say(f"{name} lost its disk, and the other voters' copies verify")

    def was_just_before_a_death(self, issued: int, origin: str) -> bool:
        deaths = [self.deaths.get(name) for name in (origin, f"{origin} again")]
        return any(death and issued >= int(death) - MIRRORED_WITHIN_SECONDS for death in deaths)

    def check_export(self) -> None:
        origins = self.origins
        missing, gaps = [], []

        def unexplained() -> list[str]:
            nonlocal missing, gaps
            chancery("export history --format jsonl --once")
            ids = {row["id"] for row in exported("mints")}
            missing, gaps = [token for token in self.load.tokens if token.id not in ids], exported("gaps")
            return [
                f"{token.id} of {origins.get(token.minter, token.minter)}"
                for token in missing
                if not any(
                    gap["log"] == "mints"
                    and gap["origin"] == origins.get(token.minter)
                    and covers(gap, token.issued)
                    and self.was_just_before_a_death(token.issued, gap["origin"])
                    for gap in gaps
                )
            ]

        eventually(lambda: not unexplained())
        lost = unexplained()
        self.expect(not lost, f"{len(lost)} mints are not exported, and too old or in no gap: {lost[:5]}")
        # A gap in the call log has no origin. The voter that lost its disk leaves one.
        of_lost_voter = f"node {self.lost_voter} was removed without handing over all of its logs"
        others = [gap for gap in gaps if gap.get("origin") not in origins.values()]
        others = [gap for gap in others if gap["cause"] != of_lost_voter]
        self.expect(not others, f"{len(others)} gaps are not of a killed node: {others[:5]}")
        ids = [row["id"] for row in exported("mints")]
        self.expect(len(ids) == len(set(ids)), "a mint was exported twice")
        received, killed = len(self.load.tokens), len(set(origins.values()))
        print(
            f"of {received} received mints, {received - len(missing)} are exported, "
            f"and {len(missing) - len(lost)} are in {len(gaps)} gaps; {killed} nodes were killed"
        )


def main(rounds: int = 3, size: int = 30) -> None:
    drill = Drill(size)
    drill.load.start("billing", clients_of_each_kind=8)
    drill.load.repeat(drill.suspend, 3)
    for number in range(rounds):
        drill.say(f"round {number + 1}")
        drill.shrink(drill.grow(), kills_the_leader=number == rounds // 2)
    drill.load.stop()
    drill.operate("the pool was empty")
    drill.check_clients()
    drill.lose_a_voter()
    drill.check_export()
    for what, seconds in drill.durations.items():
        print(f"{what}: {spread(seconds)}")
    sys.exit(f"{len(drill.failures)} checks failed" if drill.failures else 0)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
