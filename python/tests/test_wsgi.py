"""The WSGI middleware around Flask, with a real node, and with and without a workload agent."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from io import BytesIO
from typing import Any
from wsgiref.validate import validator

import pytest
from flask import Flask, request
from werkzeug.test import Client

from authority import Authority, Endpoint, wait_for
from chancery import Auth, Caller, Guard, Refused, Stopped, caller, wsgi
from sites import Site


@dataclass
class Service:
    site: Site
    app: Flask
    checker: dict[str, Any]

    def client(self, **options: Any) -> Client:
        protected = wsgi.protect(self.app, self.site.url, "read", **self.checker, **options)
        return Client(validator(protected))

    def headers(self, method: str = "GET", **options: Any) -> dict[str, str]:
        auth = Auth(self.site.url, cluster=self.site.agent("bearer"), bearer=True, **options)
        return auth.headers(method, self.site.url)

    def stop(self, who: Caller) -> None:
        self.site.stop()
        wait_for(who.stopped.is_set, "the stop")


@pytest.fixture(params=["reuse", "workload agent"])
def service(authority: Authority, request: pytest.FixtureRequest) -> Iterator[Service]:
    site, app = Site.register(authority, reuse=True), Flask(__name__)
    if request.param == "reuse":
        yield Service(site, app, {"cluster": site.cluster})
        return
    endpoint = Endpoint(authority.directory / f"{site.name}.sock", site.profile)
    yield Service(site, app, {"socket": endpoint.path})
    endpoint.end()


def test_only_public_paths_and_the_metadata_need_no_token(service: Service) -> None:
    service.app.get("/<name>")(lambda name: caller().subject if name == "who" else name)
    client, url = service.client(public=["/health"]), service.site.url
    assert client.get("/health", buffered=True).text == "health"
    refused = client.get("/who", buffered=True)
    metadata = "/.well-known/oauth-protected-resource"
    assert refused.status_code == 401
    assert f'resource_metadata="{url}{metadata}"' in refused.headers["www-authenticate"]
    assert client.get(metadata, buffered=True).get_json()["resource"] == url
    proved = Auth(url, cluster=service.site.agent()).headers("GET", f"{url}/who")
    assert client.get("/who", headers=proved, buffered=True).text.endswith("-agent")
    assert client.get("/who", headers=proved, buffered=True).status_code == 401
    with pytest.raises(LookupError):
        caller()


def test_public_opens_no_other_path_as_a_string_or_under_a_prefix(service: Service) -> None:
    service.app.get("/")(lambda: "index")
    assert service.client(public="/health").get("/", buffered=True).status_code == 401
    client = service.client(public=["/health/"])
    assert client.get("/", "http://localhost/health", buffered=True).status_code == 401


def test_a_body_that_arrives_after_a_stop_does_not_reach_the_handler(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wsgi, "CHECK_SECONDS", 0)
    paid = []

    class Late(BytesIO):
        def read(self, size: int | None = -1) -> bytes:
            with caller().hold() as who:
                service.stop(who)
            return super().read(size)

    @service.app.post("/")
    def pay() -> str:
        paid.append(request.get_data())
        return "paid"

    headers = service.headers("POST")
    answer = service.client().post("/", headers=headers, input_stream=Late(b"1"), buffered=True)
    assert (answer.status_code, paid) == (403, [])


@pytest.mark.parametrize("propagates", [False, True])
def test_tool_limits_are_refused_unless_the_routes_check_them(
    service: Service, propagates: bool
) -> None:
    service.app.config["PROPAGATE_EXCEPTIONS"] = propagates

    @service.app.get("/<int:amount>")
    def pay(amount: int) -> str:
        caller().check_tool("pay", {"amount": amount})
        return "paid"

    headers, checking = service.headers(tools="pay(amount<=5)"), service.client(check_tools=False)
    assert checking.get("/5", headers=headers, buffered=True).text == "paid"
    refused = checking.get("/6", headers=headers, buffered=True)
    assert (refused.status_code, refused.get_json()["error"]) == (403, "tool_call_not_allowed")
    assert service.client().get("/5", headers=headers, buffered=True).status_code == 403
    service.site.authority.run("service", "update", service.site.name, "--checks=tools")
    assert service.client().get("/5", headers=headers, buffered=True).status_code == 403


def test_a_stop_cuts_off_a_stream_refuses_a_handler_and_ends_held_work(service: Service) -> None:
    held, closed = [], []

    @service.app.get("/stream")
    def stream() -> Iterator[str]:
        def parts() -> Iterator[str]:
            try:
                while True:
                    yield caller().subject
            finally:
                closed.append(caller())

        return parts()

    @service.app.get("/hold")
    def hold() -> tuple[str, int]:
        held.append(caller().hold())
        return "", 400  # Without the hold, a failed request would end its background work.

    @service.app.get("/work")
    def work() -> str:
        service.stop(caller())
        caller().check()
        return "done"

    client, headers = service.client(), service.headers()
    client.get("/hold", headers=headers, buffered=True)
    with client.get("/stream", headers=headers) as streamed, held[0] as holder:
        assert next(streamed.iter_encoded()).endswith(b"-agent")
        holder.check()
        refused = client.get("/work", headers=headers, buffered=True)
        assert (refused.status_code, refused.get_json()["error"]) == (403, "stopped")
        with pytest.raises(Stopped):
            wait_for(lambda: not next(streamed.iter_encoded()), "the end of the stream", 60)
        wait_for(holder.stopped.is_set, "the end of the held work")
    assert len(closed) == 1


def test_a_request_bound_token_is_checked_against_the_body_which_the_app_still_gets(
    service: Service,
) -> None:
    service.app.post("/echo")(lambda: request.get_data())
    url = service.site.url
    agent = service.site.authority.agent(f"{service.site.name}-agent", f"{url} read bearer")
    auth = Auth(url, per_request="request_bound", socket=agent.endpoint.path)
    bearer = f"Bearer {auth.token(method='POST', url=f'{url}/echo?a=1', body=b'five')}"
    agent.endpoint.end()

    def post(body: bytes) -> Any:
        client, headers = service.client(max_body=5), {"authorization": bearer}
        return client.post("/echo?a=1", data=body, headers=headers, buffered=True)

    assert post(b"five").text == "five"
    assert [post(it).status_code for it in (b"nine", b"ninety")] == [401, 413]
    guard = Guard(url, **service.checker)
    assert guard.check(bearer, "POST", f"{url}/echo?a=1", body=b"five").scopes == {"read"}
    with pytest.raises(Refused):
        guard.check(bearer, "POST", "/echo?a=1")
