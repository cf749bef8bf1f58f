"""httpx, requests and aiohttp behave alike. Two origins are served on loopback."""

from __future__ import annotations

import asyncio
import io
import itertools
import json
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import aiohttp
import httpx
import pytest
import requests
from fastapi import FastAPI, Request, Response
from fastapi.responses import RedirectResponse

from authority import Authority, free_port, served
from chancery import Auth, ChanceryError, Stopped, Throttled, Unavailable, _retries, caller, protect
from fake_endpoint import Endpoint, say

Post = Callable[[Auth, str, Any], tuple[int, str]]


def by_httpx(auth: Auth, url: str, body: Any) -> tuple[int, str]:
    answer = httpx.post(url, content=body, auth=auth, follow_redirects=True, timeout=60)
    return answer.status_code, answer.text


def by_requests(auth: Auth, url: str, body: Any) -> tuple[int, str]:
    answer = requests.post(url, data=body, auth=auth, timeout=60)
    return answer.status_code, answer.text


def by_aiohttp(auth: Auth, url: str, body: Any) -> tuple[int, str]:
    async def run() -> tuple[int, str]:
        async with (
            aiohttp.ClientSession(middlewares=[auth]) as session,
            session.post(url, data=body) as answer,
        ):
            return answer.status, await answer.text()

    return asyncio.run(run())


each_client = pytest.mark.parametrize("post", [by_httpx, by_requests, by_aiohttp])


class Service:
    """Gives the scripted answers, and then 200."""

    def __init__(self) -> None:
        self.url = f"http://127.0.0.1:{free_port()}"
        self.script: list[tuple[int, dict[str, str]]] = []
        self.came: list[tuple[str | None, bytes]] = []
        self.app = FastAPI()
        self.app.post("/")(self._answer)

    async def _answer(self, request: Request) -> Response:
        self.came.append((request.headers.get("authorization"), await request.body()))
        return Response("", *(self.script.pop(0) if self.script else (200, {})))


@pytest.fixture(scope="module")
def services() -> Iterator[tuple[Service, Service]]:
    one, other = Service(), Service()
    with served(one.app, one.url), served(other.app, other.url):
        yield one, other


@pytest.fixture
def service(services: tuple[Service, Service], endpoint: Endpoint) -> Service:
    numbers = itertools.count(1)
    endpoint.answer = lambda to, _: say(to, 200, {"access_token": f"t{next(numbers)}"})
    for each in services:
        each.came.clear()
    return services[0]


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Records the clients' sleeps instead of sleeping."""
    waited: list[float] = []
    pause = _retries.Retries.pause

    def skip(retries: _retries.Retries) -> float:
        waited.extend(filter(None, [pause(retries)]))
        return 0.0

    monkeypatch.setattr(_retries.Retries, "pause", skip)
    return waited


@each_client
def test_a_401_is_retried_once(service: Service, endpoint: Endpoint, post: Post) -> None:
    service.script = [(401, {}), (401, {})]
    assert post(Auth(service.url, socket=endpoint.path), service.url, b"a")[0] == 401
    assert service.came == [("Bearer t1", b"a"), ("Bearer t2", b"a")]
    assert "refused=t1" in endpoint.requests[-1]


@each_client
def test_an_interrupted_request_warns_that_it_may_have_had_an_effect(
    service: Service, endpoint: Endpoint, post: Post
) -> None:
    auth = Auth(service.url, socket=endpoint.path)
    service.script = [(403, {"WWW-Authenticate": 'Bearer error="invalid_token"'})]
    stop = {"error": "invalid_client", "reason": "AGENT_SUSPENDED", "stopped": True}
    mint = endpoint.answer
    endpoint.answer = lambda to, request: say(to, 400, stop) if service.came else mint(to, request)
    with pytest.raises(Stopped, match="may have had an effect") as stopped:
        post(auth, service.url, b"a")
    assert stopped.value.reason == "AGENT_SUSPENDED"
    assert len(service.came) == 1


@each_client
def test_after_a_stream_gets_a_401_the_next_call_learns_of_the_stop(
    service: Service, endpoint: Endpoint, post: Post
) -> None:
    auth = Auth(service.url, socket=endpoint.path)
    service.script = [(401, {})]
    assert post(auth, service.url, io.BytesIO(b"a"))[0] == 401
    stop = {"error": "invalid_target", "reason": "GRANT_SET_SUSPENDED", "stopped": True}
    endpoint.answer = lambda to, _: say(to, 400, stop)
    with pytest.raises(Stopped) as stopped:
        post(auth, service.url, b"a")
    assert stopped.value.reason == "GRANT_SET_SUSPENDED"
    assert "refused=t1" in endpoint.requests[-1]


@each_client
def test_a_429_is_waited_out_within_the_limit(
    service: Service, endpoint: Endpoint, post: Post, waits: list[float]
) -> None:
    def call(**options: Any) -> int:
        auth = Auth(service.url, socket=endpoint.path, max_wait=1500, **options)
        return post(auth, service.url, b"a")[0]

    service.script = [(429, {"retry-after": "1000"})]
    assert (call(), len(service.came), len(waits)) == (200, 2, 1)
    assert 500 < waits.pop() <= 1000
    service.script = [(429, {})]
    assert (call(), waits) == (429, [])
    service.script = [(429, {"retry-after": "Fri, 01 Jan 2100 00:00:00 GMT"})]
    assert (call(), waits) == (429, [])
    # Later calls are held back until one gets through, but not those for another subject.
    assert (call(subject_token="ann"), waits) == (200, [])
    assert (call(), call(), waits) == (200, 200, [1500])


@each_client
def test_no_token_follows_a_redirect_to_another_origin(
    service: Service, services: tuple[Service, Service], endpoint: Endpoint, post: Post
) -> None:
    other = services[1]
    service.script, other.script = [(307, {"location": other.url})], [(401, {})]
    auth = Auth(service.url, socket=endpoint.path)
    with suppress(ChanceryError):
        post(auth, service.url, b"a")
    with pytest.raises(ChanceryError, match="use another client"):
        post(auth, other.url, b"a")
    assert other.came == ([] if post is by_aiohttp else [(None, b"a")])
    assert len(endpoint.requests) == 1


def test_a_throttled_mint_says_how_long_to_wait(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "sleep", lambda _: None)
    endpoint.answer = lambda to, _: say(to, 429, {"reason": "RATE_LIMITED"}, "retry-after: 20\r\n")
    with pytest.raises(Throttled) as throttled:
        Auth("https://a.example", socket=endpoint.path).token()
    assert isinstance(throttled.value, Unavailable)
    assert (throttled.value.retry_after, len(endpoint.requests)) == (20, 2)


@pytest.mark.parametrize(
    "options",
    [
        {"subject_token": ""},
        {"subject_token": lambda: None},
        {"may_act": ""},
        {"tools": []},
        {"tools": ["pay", ""]},
        {"per_request": "once"},
        {"per_request": "single_use"},
    ],
)
def test_an_empty_option_never_yields_a_wider_token(
    endpoint: Endpoint, options: dict[str, Any]
) -> None:
    with pytest.raises(ValueError, match=r"is empty|must be|needs its request"):
        Auth("https://a.example", socket=endpoint.path, **options).token()
    assert not endpoint.requests


@pytest.fixture(scope="module")
def till(authority: Authority) -> Iterator[tuple[str, Any]]:
    """A real service that requires request-bound tokens, and the socket of its client."""
    app = FastAPI()
    app.post("/moved")(lambda: RedirectResponse("/till/a"))

    @app.post("/till/{name:path}")
    async def take(request: Request) -> list[str]:
        return [str(caller().claims["jti"]), (await request.body()).decode()]

    with authority.site("till") as (url, socket):
        agent = authority.agent("customer", f"{url} pay bearer")
        with served(protect(app, url, require="request_bound", socket=socket), url):
            yield url, agent.endpoint.path
        agent.endpoint.end()


@each_client
@pytest.mark.parametrize("kind", ["request_bound", "single_use"])
def test_each_request_gets_its_own_token(till: tuple[str, Any], post: Post, kind: Any) -> None:
    url, socket = till
    auth = Auth(url, per_request=kind, socket=socket)
    ids = set()
    requests: list[tuple[str, Any]] = [
        ("/till/a?", "é".encode()),
        ("/till/a%2fb é~%7e[1]?q=a b&r=%2f[]+ü#part", "é"),
        ("/till/a", io.BytesIO("é".encode())),
        ("/moved", "é".encode()),
    ]
    for path, body in requests:
        status, text = post(auth, url + path, body)
        assert status == 200, path
        assert json.loads(text)[1] == "é"
        ids.add(json.loads(text)[0])
    assert len(ids) == len(requests)


def test_a_token_is_valid_only_for_its_request(till: tuple[str, Any]) -> None:
    url, socket = till

    def status(token: str, path: str = "/till/a?b", body: bytes = b"c") -> int:
        headers = {"authorization": f"Bearer {token}", "host": "other.example"}
        return httpx.post(url + path, content=body, headers=headers, timeout=60).status_code

    def mint(kind: Any) -> str:
        auth = Auth(url, per_request=kind, socket=socket)
        return auth.token(method="POST", url=f"{url}/till/a?b", body=b"c")

    assert status(Auth(url, socket=socket).token()) == 401
    bound = mint("request_bound")
    assert [status(bound), status(bound)] == [200, 200]
    assert [status(bound, "/till/a?x"), status(bound, body=b"x")] == [401, 401]
    once = mint("single_use")
    assert [status(once), status(once)] == [200, 401]
