"""Measures the time from a replica's start to its first mint: startup.py [AGENTS [STARTS]].

A replica first joins a cluster that has its whole Raft log, and then one that has compacted the log.
"""

import statistics
import sys
import time

import deployment
from clients import GrpcClient, MintError
from deployment import VOTERS, Replica, metric, read
from harness.processes import TIMEOUT, until

POLL_SECONDS = 0.05


def of_voters(name: str) -> list[int]:
    return [int(metric(address, name)) for address in VOTERS.values()]


def register_agents(count: int) -> None:
    """Registers agents with a key and a grant each. They expire ten minutes later."""
    rate = 500.0
    while (missing := count - max(of_voters("chancery_agents"))) > 0:
        milliseconds = int(1000 * min(5, max(0.2, 0.9 * missing / rate)))
        rate = read(f"bench register --in-flight 64 --for {milliseconds}ms --warm-up 0s")["per_second"]


def first_mint(replica: Replica) -> float:
    client = GrpcClient("billing", replica.address)
    started = replica.start()
    while True:
        try:
            client.mint()
            break
        except MintError as error:
            replica.check_running()
            assert time.monotonic() - started < TIMEOUT, f"{replica.name} does not mint: {error}"
            client.close()
            time.sleep(POLL_SECONDS)
    took = time.monotonic() - started
    client.close()
    replica.process.terminate()
    replica.discard()
    until("the replica had left", deployment.only_voters_are_members)
    return took


def measure(log: str, indexes: range, agents: int) -> None:
    entries = max(of_voters("chancery_log_entries"))
    seconds = [first_mint(Replica(index)) for index in indexes]
    registered = min(of_voters("chancery_agents"))
    assert registered >= agents, "agents expired during the measurement"
    print(
        f"{registered} agents, {log} log of {entries} entries: first mint after "
        f"{', '.join(f'{each:.2f}' for each in seconds)} s (median {statistics.median(seconds):.2f} s)"
    )


def main(agents: int = 100_000, starts: int = 5) -> None:
    deployment.start_voters("snapshot_every = 10000000")
    deployment.create_pool("--max-size 1")
    deployment.register("billing")
    register_agents(agents)
    measure("whole", range(1, 1 + starts), agents)

    entries = min(of_voters("chancery_log_entries"))
    # Snapshot often enough to compact the log. With 100,000 agents, this equals the default setting.
    deployment.reconfigure_voters(f"snapshot_every = {agents // 2}")
    until("the logs were compacted", lambda: max(of_voters("chancery_log_entries")) < entries)
    measure("compacted", range(1 + starts, 1 + 2 * starts), agents)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
