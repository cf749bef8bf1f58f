"""Clients that mint through the balancer, and retry only as the manual says."""

import base64
import json
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import grpc
import requests
from authlib.integrations.requests_client import OAuth2Session
from chancery.v1 import token_pb2, token_pb2_grpc
from deployment import AUDIENCE, BALANCER, ROOT, SCOPE, read
from google.rpc.error_details_pb2 import ErrorInfo, RetryInfo  # type: ignore[import-untyped]
from grpc_status import rpc_status  # type: ignore[import-untyped]

# The deadlines of one attempt and of a whole call, from docs/guides/mint-over-grpc.md.
ATTEMPT_SECONDS, CALL_SECONDS = 2, 10
BACKOFF_SECONDS = 0.1
CALLS_PER_SECOND = 2


@dataclass(frozen=True)
class Token:
    id: str
    issued: int
    # Identifies the process that minted the token: the prefix of its request IDs. The key ID would not
    # identify it, because all nodes share the ES256 key.
    minter: str

    @staticmethod
    def parse(token: str, request_id: str) -> Token:
        claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        return Token(claims["jti"], claims["iat"], request_id.partition("-")[0])


class MintError(Exception):
    """A failed mint. `wait` is the seconds until a retry, or None if the manual forbids a retry."""

    def __init__(self, reason: str, wait: float | None, detail: str = "") -> None:
        super().__init__(f"{reason} {detail}")
        self.reason, self.wait = reason, wait


class GrpcClient:
    def __init__(self, agent: str, host: str = BALANCER) -> None:
        files = [ROOT, Path(agent, "identity.key"), Path(agent, "identity.pem")]
        self._credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
        self._host = host
        self._channel: grpc.Channel | None = None

    def mint(self) -> Token:
        # Use a local subchannel pool, because gRPC channels would otherwise share one connection.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.ssl_target_name_override", BALANCER)]
        address = "127.0.0.1" if self._host == BALANCER else self._host
        self._channel = self._channel or grpc.secure_channel(f"{address}:7411", self._credentials, options)
        request = token_pb2.MintRequest(audience=AUDIENCE, scopes=[SCOPE])
        try:
            stub = token_pb2_grpc.TokenServiceStub(self._channel)
            minted, call = stub.Mint.with_call(request, timeout=ATTEMPT_SECONDS)
        except grpc.RpcError as error:
            raise self._classify(error) from None
        return Token.parse(minted.token, str(dict(call.initial_metadata())["x-request-id"]))

    def _classify(self, error: grpc.RpcError) -> MintError:
        status, info, retry = rpc_status.from_call(error), ErrorInfo(), RetryInfo()
        for detail in status.details if status else []:
            _ = detail.Unpack(info) or detail.Unpack(retry)
        if info.reason in ("RATE_LIMITED", "TOO_MANY_REJECTIONS", "OVERLOADED"):
            return MintError(info.reason, retry.retry_delay.ToMilliseconds() / 1000)
        is_unavailable = error.code() == grpc.StatusCode.UNAVAILABLE
        if is_unavailable or info.reason in ("", "TOO_MANY_IN_FLIGHT", "TIME_LIMIT"):
            # Close the channel: behind a load balancer, only a new connection can reach another node.
            self.close()
            return MintError(info.reason or error.code().name, BACKOFF_SECONDS, str(error.details()))
        return MintError(info.reason, None)

    def close(self) -> None:
        if self._channel:
            self._channel.close()
        self._channel = None


class OAuthClient:
    def __init__(self, agent: str) -> None:
        url = f"https://{BALANCER}:7411/oauth/token"
        self._session = OAuth2Session(agent, token_endpoint=url, grant_type="client_credentials")
        self._session.cert = (f"{agent}/identity.pem", f"{agent}/identity.key")
        self._session.verify = str(ROOT)
        self._session.register_compliance_hook("access_token_response", self._check)
        self._request_id = ""

    def _check(self, response: requests.Response) -> requests.Response:
        if response.ok:
            self._request_id = response.headers["x-request-id"]
            return response
        may_retry = response.status_code in (429, 503, 504)
        wait = float(response.headers["Retry-After"]) if may_retry else None
        raise MintError(f"{response.status_code} {response.json().get('reason')}", wait)

    def mint(self) -> Token:
        try:
            token = self._session.fetch_token(timeout=ATTEMPT_SECONDS)["access_token"]
            return Token.parse(token, self._request_id)
        except requests.Timeout:
            raise MintError("timeout", BACKOFF_SECONDS) from None
        except requests.RequestException as error:
            # docs/operations/load-balancers.md says that a connection breaks only if a node crashes. Retry
            # with a distinct reason, so that the drill can check that each such retry followed a crash.
            raise MintError("broken connection", BACKOFF_SECONDS, repr(error)) from None


@dataclass
class Retry:
    client: str
    error: MintError
    at: float


class Load:
    """Runs the clients, and records their tokens, retries and failures."""

    def __init__(self) -> None:
        self.tokens: list[Token] = []
        self.calls: Counter[str] = Counter()
        self.slowest: dict[str, float] = {}
        self.retries: list[Retry] = []
        self.lost: list[str] = []
        self._stopping = threading.Event()
        self._threads: list[threading.Thread] = []

    def start(self, agent: str, clients_of_each_kind: int, *, with_rust_sdk: bool = True) -> None:
        for _ in range(clients_of_each_kind):
            self._start_client("gRPC", GrpcClient(agent).mint)
            self._start_client("OAuth", OAuthClient(agent).mint)
        if with_rust_sdk:
            self.repeat(self._run_rust_sdk, 0)

    def repeat(self, step: Callable[[], None], pause: float) -> None:
        """Repeats `step` in the background until `stop` is called. Records its errors in `lost`."""

        def loop() -> None:
            while not self._stopping.wait(pause):
                try:
                    step()
                except Exception as error:
                    self.lost.append(f"{time.strftime('%T')} {error}")
                    print("lost:", self.lost[-1])

        self._threads.append(threading.Thread(target=loop, daemon=True))
        self._threads[-1].start()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _start_client(self, kind: str, mint: Callable[[], Token]) -> None:
        def call() -> None:
            began = time.monotonic()
            while True:
                try:
                    self.tokens.append(mint())
                    break
                except MintError as error:
                    now = time.monotonic()
                    assert error.wait is not None and now - began < CALL_SECONDS, f"{kind}: {error}"
                    self.retries.append(Retry(kind, error, now))
                    time.sleep(error.wait)
            self.calls[kind] += 1
            self.slowest[kind] = max(self.slowest.get(kind, 0), time.monotonic() - began)

        self.repeat(call, 1 / CALLS_PER_SECOND)

    def _run_rust_sdk(self) -> None:
        """Mints with the Rust SDK, on streams that stay open past the nodes' maximum connection age.

        `chancery bench` reports only counts, so these tokens are not added to `self.tokens`.
        """
        options = "--connections 2 --in-flight 100 --rate 10 --for 20s --warm-up 0s"
        result = read(f"bench mint --stream --endpoint {BALANCER}:7411 {options}")
        self.calls["Rust SDK"] += result["answered"]
        self.slowest["Rust SDK"] = max(self.slowest.get("Rust SDK", 0), result["delay_us"]["max"] / 1e6)
        assert not result["failed"], f"Rust SDK: {result['failed']}"
