"""Records a release's data in the situations that a migration must handle, as COMMIT/scenarios.tar.xz.

usage: "$CARGO_TARGET_DIR/interop/python/bin/python" tests/releases/scenarios.py COMMIT BINARIES

BINARIES is a directory with COMMIT/chancery for the release, and for 0.12.0, which is the oracle. Each
scenario continues from a data.tar.gz, with the clock set to when that was recorded. README.md describes them.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import shutil
import struct
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from record import NEUTRAL, RELEASED, ROOT, api_port, without_local_details
from story import LEDGER, LISTENERS, until, without_time_left

# Release 0.12.0 replays every earlier cluster version under that version's own rules.
ORACLE = "41b1f43f"
# This release reads the clock without libc, so it runs at the real time, when its stored tokens have expired.
FIRST = "9d3fb3d"
# Release 0.11.0, the last in which each node signed ES256 tokens with its own keys.
PER_NODE_KEYS = "5d12a0da"
NODES = ("cluster/node", "cluster/dev-node-2", "cluster/dev-node-3")
AGENTS = "spiffe://dev.internal"
# The changes that some of a scenario's nodes have not applied.
LAST_CHANGES = f"""
owner add latecomers
agent key straggler
agent register {AGENTS}/straggler --owner latecomers --public-key straggler/identity.pub \
  --grant '{LEDGER} ledger:read bearer'
agent update {AGENTS}/billing --rate 40 --reason 'it calls less'
grant-set put narrow --grant '{LEDGER} ledger:read'
suspend agent {AGENTS}/planner --reason 'it went wrong'
"""


class Home:
    """A copy of a fixture, with its own clock, on which a release runs nodes and commands."""

    def __init__(self, path: Path, binary: Path, clock: Path) -> None:
        self.path, self.binary, self._clock = path, binary, clock
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        self.nodes = [number for number, node in enumerate(NODES, 1) if (path / node).exists()]
        self._offset = max(self._synced(number).stat().st_mtime for number in self.nodes) + 1 - time.time()
        if binary.parent.name == FIRST:
            self._offset = 0
        offset_file = path.with_suffix(".clock")
        offset_file.write_bytes(struct.pack("q", int(self._offset * 1e9)))
        self._environment = {name: value for name, value in os.environ.items() if "CHANCERY" not in name}
        self._environment |= {"LD_PRELOAD": str(clock), "CHANCERY_TEST_CLOCK": str(offset_file)}
        self.relocate(str(path))

    def node(self, number: int) -> Path:
        return self.path / NODES[number - 1]

    def node_number(self, number: int) -> int:
        """The cluster's number for a node, which is higher than ours if a pool's replica has joined."""
        nodes = json.loads(self.run("node list --output json"))
        return int(next(node["number"] for node in nodes if node["name"] == f"n{number}"))

    def _synced(self, number: int) -> Path:
        return self.node(number) / "data/log.synced"

    def relocate(self, home: str) -> None:
        """Points each node's configuration at its directory below `home`."""
        for number in self.nodes:
            config = self.node(number) / "node.toml"
            setting = f'data_dir = "{home}/{NODES[number - 1]}"'
            config.write_text(re.sub(r"^data_dir = .*$", setting, config.read_text(), flags=re.MULTILINE))

    def copy(self, name: str, binary: Path) -> Home:
        return Home(shutil.copytree(self.path, self.path.with_name(name)), binary, self._clock)

    def attempt(self, line: str, by: str = "cluster/profile") -> subprocess.CompletedProcess[str]:
        environment = self._environment | {"CHANCERY_PROFILE": by}
        command = [str(self.binary), *shlex.split(line)]
        return subprocess.run(command, cwd=self.path, env=environment, capture_output=True, text=True)

    def run(self, lines: str, by: str = "cluster/profile") -> str:
        """Runs each line as a command that must succeed, and returns the last output."""
        for line in lines.strip().splitlines():
            answer = self.attempt(line, by)
            if answer.returncode != 0:
                sys.exit(f"scenarios: chancery {line}: {answer.stderr}")
        return answer.stdout

    def run_approved(self, line: str) -> None:
        """Runs a command, and has another admin approve it if it needs two-person approval."""
        if self.attempt(line).returncode != 0:
            pending = json.loads(self.run("approve --output json", by="bob"))
            self.run(f"approve {max(change['number'] for change in pending)}", by="bob")

    def retry(self, line: str, by: str = "cluster/profile") -> None:
        until(f"`{line}` succeeded", lambda: self.attempt(line, by).returncode == 0)

    def start(self, *numbers: int) -> None:
        for number in numbers:
            command = [str(self.binary), "serve", "--config", str(self.node(number) / "node.toml")]
            self._running[number] = subprocess.Popen([*command, "--log", "off"], env=self._environment)
        self.retry(f"token mint --audience {LEDGER} --scope ledger:read", by="billing")

    def stop(self, *numbers: int) -> None:
        """Stops nodes in turn. The time of a node's last write tells later runs how to set their clock."""
        for number in numbers:
            process = self._running.pop(number)
            process.terminate()
            process.wait()
            os.utime(self._synced(number), (time.time() + self._offset,) * 2)

    def kill(self) -> None:
        for process in self._running.values():
            process.kill()

    def replace_expired_tokens(self) -> None:
        """Gives the first release's fixture a valid and a revoked token."""
        if self.binary.parent.name == FIRST:
            mint = f"token mint --audience {LEDGER} --scope ledger:read"
            self.run(f"{mint} --out token-valid\n{mint} --out token-revoked", by="billing")
            self.run("token revoke token-revoked --reason 'its log was public'")
            (self.path / "expected/tokens.json").write_text('{"token-valid": null, "token-revoked": null}')

    def record_answers(self, offline_node: int | None = None) -> None:
        """Records the answers to the fixture's commands: the offline ones for a node, or else the others."""
        for file in sorted((self.path / "expected").iterdir()):
            line = command_of(file.stem)
            if line.startswith("records") != (offline_node is not None) or line.startswith("prove"):
                continue
            if offline_node is not None:
                line += f" --data-dir {NODES[offline_node - 1]}"
            if line == "tokens":
                verdicts = {token: self.verdict(token) for token in json.loads(file.read_text())}
                file.write_text(json.dumps(verdicts, indent=2))
            else:
                file.write_text(without_time_left(line.split()[0], self.run(f"{line} --output json")))

    def verdict(self, token: str) -> str | None:
        line = f"token verify {token} --audience {LEDGER} --certificate billing/identity.pem --output json"
        reason: str | None = json.loads(self.attempt(line).stdout)["reason"]
        return reason


def command_of(name: str) -> str:
    """The command whose answer is in `name`.json. The first release's names have dashes for spaces."""
    special = {"history---limit-0": "history --limit 0", "grant-set-list": "grant-set list"}
    return special.get(name, name if " " in name else name.replace("-", " "))


def behind(home: Home) -> None:
    """One node whose state lacks its last changes, as after a power failure, and a backup that has them."""
    state = home.node(1) / "data/state"
    earlier = shutil.copytree(state, home.path.with_name("earlier-state"))
    home.start(1)
    home.replace_expired_tokens()
    home.run(LAST_CHANGES)
    if home.attempt("backup --help").returncode == 0:
        home.run("backup key --out backup\nbackup create backup.age --for backup.pub")
    home.record_answers()
    home.stop(1)
    home.record_answers(offline_node=1)
    shutil.rmtree(home.node(1) / "data/checkpoints")
    shutil.rmtree(state)
    earlier.rename(state)


def three(home: Home, port: int) -> None:
    """Three voters that were stopped in turn. The first lacks changes that the others acknowledged."""
    home.start(1)
    home.replace_expired_tokens()
    if (home.path / "bob").exists():
        home.run_approved("settings set --second-person false --reason 'nodes join'")
    for number in (2, 3):
        node, address = NODES[number - 1], f"127.0.0.{number}"
        listen = " ".join(f"--{kind}-listen {address}:{port + step}" for step, kind in enumerate(LISTENERS))
        home.run(f"""
node request --dir {node} --name n{number} --api {address}:{port} --peer {address}:{port + 1} {listen}
node add --request {node}/request.json --san {address} --ca cluster/ca --admission bundle-{number}.json
join bundle-{number}.json --dir {node}
""")
        (home.path / f"bundle-{number}.json").unlink()
        home.nodes.append(number)
        home.start(number)
        home.retry(f"node promote {home.node_number(number)}")
    home.run(f"node transfer {home.node_number(3)}")
    home.stop(1)
    for line in LAST_CHANGES.strip().splitlines():
        home.retry(line if line.startswith("agent key") else f"{line} --endpoint 127.0.0.3:{port}")
    # The answers are recorded on a copy, in which the first node catches up.
    home.stop(2, 3)
    caught_up = home.copy("caught-up", home.binary)
    try:
        caught_up.start(*home.nodes)
        caught_up.retry(f"agent get {AGENTS}/straggler")
        caught_up.record_answers()
    finally:
        caught_up.kill()
    shutil.copytree(caught_up.path / "expected", home.path / "expected", dirs_exist_ok=True)
    # These answers include what the nodes did when the copy started.
    for name in ("history", "activity", "review"):
        for file in (home.path / "expected").glob(f"{name}*"):
            file.unlink()
    home.record_answers(offline_node=1)


def upgrade(home: Home) -> None:
    """Starts the nodes, raises the cluster version, and stops them in turn."""
    home.start(*home.nodes)
    home.retry(f"agent get {AGENTS}/straggler")
    until("the version was raised", lambda: raise_version(home))
    home.stop(*home.nodes)


def raise_version(home: Home) -> bool:
    answer = home.attempt("cluster upgrade --output json")
    return answer.returncode == 0 and json.loads(answer.stdout)["cluster_version"] == 26


def add_oracle(home: Home, oracle: Path) -> None:
    """Adds the data directory that 0.12.0 makes of the scenario, by replay and `cluster upgrade`."""
    upgraded = home.copy(f"{home.path.name}-oracle", oracle)
    try:
        upgrade(upgraded)
    finally:
        upgraded.kill()
    (upgraded.node(home.nodes[-1]) / "data").rename(home.path / "oracle")
    shutil.rmtree(home.path / "oracle/checkpoints", ignore_errors=True)


def unpack(archive: Path, directory: Path) -> Path:
    with tarfile.open(archive) as packed:
        packed.extractall(directory, filter="tar")
    return directory


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("binaries", type=Path)
    arguments = parser.parse_args()
    binary, oracle = (arguments.binaries.resolve() / name / "chancery" for name in (arguments.commit, ORACLE))
    data = RELEASED / arguments.commit / "data.tar.gz"
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        clock = work / "clock.so"
        source = ROOT / "tests/harness/preload/clock.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", clock, source, "-ldl"], check=True)
        homes = [Home(unpack(data, work / name), binary, clock) for name in ("behind", "three")]
        try:
            behind(homes[0])
            three(homes[1], api_port(data))
            if arguments.commit == ORACLE:
                earlier = unpack(RELEASED / PER_NODE_KEYS / "scenarios.tar.xz", work / "earlier")
                shutil.rmtree(earlier / "three/oracle")
                homes.append(Home((earlier / "three").rename(work / "per-node-keys"), oracle, clock))
                upgrade(homes[-1])
                homes[-1].record_answers(offline_node=1)
            for home in homes:
                add_oracle(home, oracle)
                home.relocate(NEUTRAL)
        finally:
            for home in homes:
                home.kill()
        with tarfile.open(data.with_name("scenarios.tar.xz"), "w:xz") as packed:
            for home in homes:
                packed.add(home.path, home.path.name, filter=without_local_details)


if __name__ == "__main__":
    main()
