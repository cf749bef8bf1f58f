"""A service that follows revocations over gRPC, and prints them and whether its view is fresh."""

import argparse
import asyncio
import base64
import itertools
import math
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
from google.protobuf.text_format import MessageToString
from mutual_tls import credentials

from chancery.v1 import revocation_pb2 as pb
from chancery.v1.revocation_pb2_grpc import RevocationServiceStub

MIN_TIMEOUT_S = 2.0
RETRY_DELAY_S = 0.25


class View:
    """Stands in for the view of docs/guides/check-revocations.md: see ../python-verifier."""

    def clear(self) -> None:
        print("view cleared", flush=True)

    def apply(self, change: pb.ViewChange) -> None:
        if change.HasField("token_revoked"):
            token_id = base64.urlsafe_b64encode(change.token_revoked).decode().rstrip("=")
            print("revoked token", token_id, flush=True)
        elif not change.HasField("time"):  # Too frequent to print.
            print(MessageToString(change, as_one_line=True), flush=True)


class StreamError(Exception):
    """The stream must not be read any further."""


class Follower:
    """Keeps a view current, and knows how old it is."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.terms = pb.Terms()
        self.revision = 0  # The view has every change up to this revision.
        self.loading = False  # This stream is in the middle of a snapshot.
        self.since = ""  # Where to resume. Empty until a snapshot is complete.
        self.previous = 0  # The revision that the next delta must continue from.
        self.current_at = -math.inf  # When the view was last known to be complete.
        self.max_age_ms = 0

    def is_fresh(self, now: float) -> bool:
        """Whether the view is recent enough to accept a token."""
        return now < self.current_at + self.max_age_ms / 1000

    async def run(self, nodes: list[str], tls: grpc.ChannelCredentials, max_age_ms: int) -> None:
        """Follows one node after another, and never returns."""
        for node in itertools.cycle(nodes):
            try:
                async with grpc.aio.secure_channel(node, tls) as channel:
                    await self.follow(channel, max_age_ms)
            except grpc.aio.AioRpcError as error:
                print(f"{node}: {error.details()}", file=sys.stderr)
            except TimeoutError:
                print(f"{node}: the node did not answer in time", file=sys.stderr)
            except StreamError as error:
                print(f"{node}: {error}", file=sys.stderr)
            await asyncio.sleep(RETRY_DELAY_S)

    async def follow(self, channel: grpc.aio.Channel, max_age_ms: int) -> None:
        """Reads one stream until it fails, and raises that error."""
        has_view = asyncio.Event()

        async def requests() -> AsyncIterator[pb.WatchRequest]:
            yield pb.WatchRequest(max_age_ms=max_age_ms, since=self.since)
            await has_view.wait()
            while True:
                ping = pb.Ping(sent=time.monotonic_ns(), revision=self.revision)
                yield pb.WatchRequest(ping=ping)
                await asyncio.sleep(self.ping_interval())

        self.loading = False
        responses = aiter(RevocationServiceStub(channel).Watch(requests()))
        deadline = time.monotonic() + MIN_TIMEOUT_S
        while response := await asyncio.wait_for(
            anext(responses, None), deadline - time.monotonic()
        ):
            self.receive(response)
            if response.HasField("delta") or response.snapshot.last:
                has_view.set()
            # A node that sends deltas but no pongs cannot keep the view fresh.
            if not response.HasField("delta"):
                deadline = time.monotonic() + max(MIN_TIMEOUT_S, 2 * self.ping_interval())
        raise StreamError("the node closed the stream")

    def ping_interval(self) -> float:
        return self.terms.max_age_ms / 1000 / 5

    def receive(self, response: pb.WatchResponse) -> None:
        match response.WhichOneof("event"):
            case "terms":
                self.terms = response.terms
                self.max_age_ms = min(self.max_age_ms, self.terms.max_age_ms)
            case "snapshot":
                if not self.loading:
                    self.clear()
                self.loading = not response.snapshot.last
                self.apply(response.snapshot)
            case "delta":
                if response.delta.previous != self.previous:
                    self.clear()
                    raise StreamError("changes are missing")
                self.apply(response.delta)
            case "pong":
                pong, rho = response.pong, self.terms.rho_percent
                self.current_at = pong.sent / 1e9 - pong.age_us / 1e6 * (100 + rho) / (100 - rho)
                self.max_age_ms = pong.max_age_ms
                self.revision = max(self.revision, pong.revision)

    def apply(self, update: pb.ViewSnapshot | pb.ViewDelta) -> None:
        for change in update.changes:
            if change.WhichOneof("change") is None:
                self.clear()
                raise StreamError("unknown kind of change: update the stubs")
            self.view.apply(change)
        # In a snapshot, only the last part has a revision and a consistency token.
        self.since, self.previous = update.consistency_token, update.revision
        self.revision = max(self.revision, update.revision)

    def clear(self) -> None:
        self.view.clear()
        self.since, self.previous, self.revision, self.current_at = "", 0, 0, -math.inf


async def report(follower: Follower) -> None:
    """Prints freshness. A service checks it per request, and validates before its next `await`."""
    shown = ""
    while True:
        state = "stale: refuse every token"
        if follower.is_fresh(time.monotonic()):
            state = "fresh: validate tokens against the view"
        if state != shown:
            print(state, flush=True)
            shown = state
        await asyncio.sleep(0.05)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", default="127.0.0.1:7411", help="API addresses, with commas")
    parser.add_argument("--profile", default="ledger", type=Path, help="the service's profile")
    parser.add_argument("--max-age-ms", default=0, type=int, help="0 is the cluster's default")
    options = parser.parse_args()
    follower, tls = Follower(View()), credentials(options.profile)
    following = follower.run(options.nodes.split(","), tls, options.max_age_ms)
    await asyncio.gather(following, report(follower))


if __name__ == "__main__":
    asyncio.run(main())
