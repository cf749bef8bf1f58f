"""Tests the package against a real node, without a workload agent.

tests/clients/libraries covers failover, suspensions and each kind of credential.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import aiohttp
import grpc
import httpx
import pytest
import requests
from fastapi import FastAPI, Request
from fastapi.responses import RedirectResponse
from fastapi.testclient import TestClient

import chancery.grpc
from authority import Authority, served, wait_for
from chancery import Auth, Cluster, Stopped, TokenRefused, caller, protect
from chancery._direct import Direct
from sites import Site


def bank(url: str, cluster: Cluster) -> Any:
    app = FastAPI()

    @app.post("/move/{status}")
    async def move(status: int) -> RedirectResponse:
        return RedirectResponse("/who", status)

    @app.api_route("/who", methods=["GET", "POST"])
    async def who(request: Request) -> list[Any]:
        return [request.headers["authorization"].split()[0], (await request.body()).decode()]

    @app.get("/pay")
    async def pay(amount: int) -> tuple[str, ...]:
        caller().check_tool("pay", {"amount": amount})
        return caller().actors

    return protect(app, url, "read", check_tools=False, cluster=cluster)


@pytest.fixture
def site(authority: Authority) -> Iterator[Site]:
    site = Site.register(authority)
    with served(bank(site.url, site.cluster), site.url):
        yield site


async def with_aiohttp(auth: Auth, url: str) -> Any:
    async with aiohttp.ClientSession(middlewares=[auth]) as session:
        return await (await session.post(url, data=b"a")).json()


async def with_httpx(auth: Auth, url: str) -> Any:
    async with httpx.AsyncClient(auth=auth, follow_redirects=True) as client:
        return (await client.post(url, content=b"a")).json()


POSTS: list[Callable[[Auth, str], Any]] = [
    lambda auth, url: httpx.post(url, content=b"a", auth=auth, follow_redirects=True).json(),
    lambda auth, url: requests.post(url, data=b"a", auth=auth).json(),
    lambda auth, url: asyncio.run(with_httpx(auth, url)),
    lambda auth, url: asyncio.run(with_aiohttp(auth, url)),
]


def test_each_http_client_sends_a_dpop_proof_even_after_a_redirect(site: Site) -> None:
    auth, tokens = Auth(site.url, cluster=site.agent()), set()
    for post in POSTS:
        assert post(auth, f"{site.url}/who?a=b") == ["DPoP", "a"]
        assert post(auth, f"{site.url}/move/307") == ["DPoP", "a"]
        assert post(auth, f"{site.url}/move/303") == ["DPoP", ""]
        tokens.add(auth._latest)
    assert len(tokens) == 1


@pytest.mark.parametrize("bearer", [False, True])
def test_each_http_client_replaces_a_revoked_token_and_learns_of_a_suspension(
    site: Site, bearer: bool
) -> None:
    # Each has its own cache of tokens, and so gets its own 401.
    site.agent("bearer")
    profile, url = site.authority.directory / f"{site.name}-agent", f"{site.url}/who"
    auths = [Auth(site.url, cluster=Cluster(profile=profile), bearer=bearer) for _ in POSTS]
    clients, expected = list(zip(POSTS, auths, strict=True)), ["Bearer" if bearer else "DPoP", "a"]
    assert all(post(auth, url) == expected for post, auth in clients)
    site.authority.run("revoke", "agent", f"{site.name}-agent", "--reason=test")
    assert all(post(auth, url) == expected for post, auth in clients)
    wait_for(lambda: site.count("refused") == len(POSTS), "the record of each 401")
    site.stop()
    for post, auth in clients:
        with pytest.raises(Stopped):
            post(auth, url)


def test_dpop_headers_work_only_once_and_are_not_made_for_another_origin(site: Site) -> None:
    auth, url = Auth(site.url, cluster=site.agent()), f"{site.url}/who"
    headers = auth.headers("get", url)
    assert [httpx.get(url, headers=headers).status_code for _ in range(2)] == [200, 401]
    renewed = auth.headers("GET", url, refused=headers["Authorization"])
    assert renewed["Authorization"] != headers["Authorization"]
    with pytest.raises(chancery.ChanceryError, match="the request goes to"):
        auth.headers("GET", "https://other.example/")


def test_a_bearer_token_needs_a_grant_with_bearer(site: Site) -> None:
    with pytest.raises(TokenRefused, match="a grant with `bearer`"):
        Auth(site.url, cluster=site.agent()).token()
    auth = Auth(site.url, cluster=site.agent("bearer", "other"), bearer=True)
    assert POSTS[0](auth, f"{site.url}/who") == ["Bearer", "a"]


def test_a_malformed_tool_limit_is_reported_as_invalid(site: Site) -> None:
    with pytest.raises(TokenRefused, match="`tool` is invalid"):
        Auth(site.url, tools="pay(", cluster=site.agent()).headers("GET", site.url)


def test_a_handler_that_blocks_the_event_loop_notices_a_suspension(site: Site) -> None:
    async def app(scope: Any, receive: Any, send: Any) -> None:
        site.stop()
        wait_for(caller()._must_stop, "the stop", seconds=60)
        caller().check()

    headers = Auth(site.url, cluster=site.agent()).headers("GET", site.url)
    answer = TestClient(protect(app, site.url, cluster=site.cluster)).get("/", headers=headers)
    assert (answer.status_code, answer.json()["error"]) == (403, "stopped")


def test_an_exchanged_tokens_tool_limits_are_enforced_and_each_call_is_logged_once(
    site: Site,
) -> None:
    first = Auth(site.url, cluster=site.agent("bearer", "first"), may_act=f"{site.name}-agent")
    auth = Auth(site.url, subject_token=first.token, tools="pay(amount<=5)", cluster=site.agent())
    with httpx.Client(base_url=site.url, auth=auth) as client:
        assert client.get("/pay?amount=5").json() == [f"spiffe://dev.internal/{site.name}-agent"]
        assert client.get("/pay?amount=6").status_code == 403
        assert site.logged(2) == [("pay", "accepted"), ("pay", "refused")]
        site.authority.run("stop", f"{site.name}-first")
        with pytest.raises(Stopped):
            client.get("/pay?amount=5")


def test_an_mcp_call_is_recorded_before_its_response(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("chancery._reporter.Reporter._run", lambda _: None)
    batch = [{"id": it, "method": "tools/call", "params": {"name": it}} for it in ("a", "b")]
    auth = Auth(site.url, cluster=site.agent())
    assert httpx.post(f"{site.url}/who", json=batch, auth=auth).status_code == 200
    assert site.logged(2) == [("a", "accepted"), ("b", "accepted")]


def test_a_short_request_makes_only_one_call_to_a_node(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, ask = [], Direct.ask

    def noting(direct: Direct, prepare: Any, deadline: float) -> Any:
        asked.append(prepare().target)
        return ask(direct, prepare, deadline)

    monkeypatch.setattr("chancery._polling.POLL_SECONDS", 3600)
    monkeypatch.setattr(Direct, "ask", noting)
    assert httpx.get(f"{site.url}/who", auth=Auth(site.url, cluster=site.agent())).is_success
    assert asked == ["/verify"]


def test_the_protected_resource_metadata_names_the_cluster_as_authorization_server(
    site: Site,
) -> None:
    metadata = httpx.get(f"{site.url}/.well-known/oauth-protected-resource").json()
    assert metadata["authorization_servers"] == [site.cluster._nodes.name]


def test_a_service_that_the_cluster_refuses_answers_500(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    client = TestClient(bank("https://other.example", site.cluster))
    assert client.get("/who", headers={"authorization": "Bearer a"}).status_code == 500
    assert "does not serve the audience" in caplog.text


def test_a_grpc_stream_is_recorded_once_and_ends_on_suspension(site: Site) -> None:
    def watch(request: bytes, context: Any) -> Iterator[bytes]:
        yield caller().subject.encode()
        wait_for(caller().stopped.is_set, "the stop")

    methods: Any = {"Watch": grpc.unary_stream_rpc_method_handler(watch)}
    handler = grpc.method_handlers_generic_handler("bank.Ledger", methods)
    interceptor = chancery.grpc.server_interceptor(site.url, "read", cluster=site.cluster)
    server = grpc.server(ThreadPoolExecutor(), [handler], [interceptor])
    target = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    with chancery.grpc.channel(target, Auth(site.url, cluster=site.agent("bearer"))) as channel:
        stub: Any = channel.unary_stream("/bank.Ledger/Watch")
        responses = stub(b"")
        assert next(responses).endswith(b"-agent")
        site.stop()
        with pytest.raises(grpc.RpcError) as ended:
            next(responses)
    server.stop(None)
    assert ended.value.code() == grpc.StatusCode.UNAUTHENTICATED
    assert site.logged(1) == [("bank.Ledger/Watch", "accepted")]


def test_a_replaced_root_file_is_read_again(site: Site, tmp_path: Path) -> None:
    site.agent("bearer")
    profile, root = site.authority.directory / f"{site.name}-agent", tmp_path / "root.pem"
    root.write_text((profile / "identity.pem").read_text())
    auth = Auth(site.url, cluster=Cluster(profile=profile, root=root))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("chancery._tokens.RETRY_SECONDS", 0)
        with pytest.raises(chancery.Unavailable, match="certificate verify failed"):
            auth.token()
    root.write_text((profile / "root.pem").read_text())
    assert auth.token()
