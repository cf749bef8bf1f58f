"""Follows the manual's procedures with three voters, a pool and HAProxy: procedures.py RELEASED_BINARY.

The latest release creates the cluster. It is upgraded, rolled back, given a new root CA, and restored from a
backup.
"""

import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import deployment
from clients import GrpcClient, Load, MintError
from deployment import VOTERS, Replica, read
from harness.cluster import chancery
from harness.processes import TIMEOUT, eventually, run, serve, servers, until

SETTINGS = "connection_max_age_seconds = 10"
POOL_SIZE = 2
BEGAN = time.monotonic()


def say(text: str) -> None:
    print(f"{time.strftime('%T')} {time.monotonic() - BEGAN:4.0f} s  {text}")


def mint(address: str, agent: str = "billing") -> str:
    """Returns the ID of the process that minted a token, or raises `MintError`."""
    client = GrpcClient(agent, address)
    try:
        return client.mint().minter
    finally:
        client.close()


def minter_at(address: str) -> str:
    """Waits until the node at `address` mints, and returns the ID of its process."""
    minters = []

    def has_minted() -> bool:
        with suppress(MintError):
            minters.append(mint(address))
        return bool(minters)

    until(f"{address} minted", has_minted)
    return minters[0]


@contextmanager
def clients() -> Iterator[Load]:
    """Mints through the balancer meanwhile, and fails if a call is lost."""
    load = Load()
    load.start("billing", clients_of_each_kind=4, with_rust_sdk=False)
    yield load
    load.stop()
    assert not load.lost, f"{len(load.lost)} calls were lost: {load.lost[:5]}"
    say(f"no call of {len(load.tokens)} was lost, and {len(load.retries)} were retried")


class Drill:
    def __init__(self, released: str) -> None:
        self.released = released
        self.replicas: list[Replica] = []
        self.started = 0

    def addresses(self) -> list[str]:
        return [*VOTERS.values(), *(replica.address for replica in self.replicas)]

    def add_replica(self) -> None:
        self.started += 1
        replica = Replica(self.started)
        replica.start("--config replica.toml")
        minter_at(replica.address)
        self.replicas.append(replica)

    def replace_replicas(self) -> None:
        for replica in list(self.replicas):
            self.add_replica()
            self.replicas.remove(replica)
            replica.process.terminate()
            replica.discard()

    def check(self, load: Load, state: str) -> None:
        """Checks that the replicas serve the balancer's clients, and that all nodes enforce a suspension."""
        minters = {minter_at(replica.address) for replica in self.replicas}
        seen = len(load.tokens)
        until("each replica had served a client", lambda: minters <= {t.minter for t in load.tokens[seen:]})
        for address in VOTERS.values():
            minter_at(address)
        assert read("suspend agent victim --reason drill")["committed"]["state"] == "enforced"
        for address in self.addresses():
            try:
                mint(address, "victim")
            except MintError as error:
                assert error.reason == "AGENT_SUSPENDED", f"{address}: {error}"
            else:
                raise AssertionError(f"{address} minted for a suspended agent")
        chancery("resume agent victim --reason drill")
        say(f"{state}: {len(self.addresses())} nodes mint, and enforce a suspension")

    def create(self) -> None:
        """Creates the cluster and its pool with the latest release, and then installs the tested binary."""
        installed = Path("bin/chancery")
        tested = installed.readlink()
        installed.unlink()
        installed.symlink_to(self.released)
        deployment.start_voters(SETTINGS)
        deployment.start_balancer()
        deployment.create_pool(f"--max-size {2 * POOL_SIZE}")
        Path("replica.toml").write_text(SETTINGS)
        for agent in ("billing", "victim"):
            deployment.register(agent)
        for _ in range(POOL_SIZE):
            self.add_replica()
        installed.unlink()
        installed.symlink_to(tested)

    def upgrade_and_roll_back(self) -> None:
        """Follows docs/operations/upgrade.md."""

        def restart(name: str, binary: str) -> None:
            deployment.stop(name)
            deployment.restart_voter(name, binary)

        with clients() as load:
            for name in VOTERS:
                restart(name, "chancery")
            self.replace_replicas()
            self.check(load, "upgraded")
            restart("n2", self.released)
            self.check(load, "n2 is rolled back")
            # The replicas of the new release must also follow a leader of the previous one.
            number = next(node["number"] for node in read("node list") if node["name"] == "n2")
            chancery(f"node transfer {number}")
            self.check(load, "the rolled-back node leads")
            restart("n2", "chancery")
            upgrade = "chancery cluster upgrade >/dev/null && echo done || true"
            until("the version was raised", lambda: run(upgrade))
            self.check(load, "the version is raised")

    def replace_the_secret(self) -> None:
        """Follows docs/operations/scale.md."""
        chancery("pool replace-secret drill --secret new.secret")
        Path("new.secret").replace("pool.secret")
        self.replace_replicas()
        chancery("pool retire-secret drill")

    def replace_the_root(self) -> None:
        """Follows docs/operations/protect-keys.md."""
        with clients():
            chancery("root replace --ca chancery-ca")
            self.replace_the_secret()
        # The clients and HAProxy read root.pem only when they start.
        deployment.stop("haproxy")
        deployment.run_haproxy()
        with clients() as load:
            chancery("root switch --ca chancery-ca")
            chancery("root retire --ca chancery-ca")
            self.replace_the_secret()
            self.check(load, "the previous root is retired")
        assert deployment.ROOT.read_text().count("BEGIN CERTIFICATE") == 1

    def restore(self) -> None:
        """Follows docs/operations/back-up.md. The replicas keep running while every voter is lost."""
        chancery("backup key")
        chancery("backup create backup.age --for backup.pub")
        for name in VOTERS:
            servers[name].kill()
            servers[name].wait(TIMEOUT)
            shutil.rmtree(name)
        host = VOTERS["n1"]
        addresses = f"--api {host}:7411 --peer {host}:7412 {deployment.listening(host)} --san {host}"
        chancery(f"restore backup.age --key backup.key --dir n1 --name n1 {addresses}")
        serve("n1", "chancery serve --config n1/node.toml", "")
        chancery("workload-root renew --ca chancery-ca")
        chancery("resume everything --reason restored")
        deployment.join("n2")
        deployment.join("n3")
        deployment.reconfigure_voters(SETTINGS)
        with clients() as load:
            self.check(load, "restored")
        for replica in self.replicas:
            set_aside = list(Path(replica.name, "previous").iterdir())
            assert set_aside, f"{replica.name} did not set its state aside"

    def check_health(self) -> None:
        def diagnosis() -> str:
            return chancery("doctor", check=False)

        serving = f"nodes serving: {len(self.addresses())} of {len(self.addresses())}"
        assert eventually(lambda: serving in diagnosis()), diagnosis()


def main(released: str) -> None:
    drill = Drill(released)
    drill.create()
    for procedure in (drill.upgrade_and_roll_back, drill.replace_the_root, drill.restore):
        procedure()
        drill.check_health()


if __name__ == "__main__":
    main(*sys.argv[1:])
