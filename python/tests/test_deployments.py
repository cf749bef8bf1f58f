"""`protect` behind a path prefix, and for browsers. The workload agent is a fake."""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from typing import Any
from uuid import uuid4

import pytest
from fastapi import FastAPI
from fastapi.middleware.cors import CORSMiddleware
from starlette.testclient import TestClient

from chancery import protect
from chancery._proofs import Proofs
from fake_endpoint import Endpoint, accept_token, say

URL = "https://gateway.example/bank/mcp"
BROWSER = {"origin": "https://app.example"}
PREFLIGHT = BROWSER | {"access-control-request-method": "POST"}
BOUND = urlsafe_b64encode(b'{"typ":"transaction+jwt"}').decode().rstrip("=") + ".a.b"


def refusing(endpoint: Endpoint) -> FastAPI:
    """An app with a handler for any method, whose workload agent rejects every token."""
    app = FastAPI()
    app.api_route("/mcp", methods=["OPTIONS", "POST"])(lambda: pytest.fail("the handler ran"))
    app.get("/health")(lambda: "ok")
    endpoint.answer = lambda connection, path: say(
        connection, 200 if path == "/identity" else 401, {"issuer": "https://a.example"}
    )
    return app


@pytest.mark.parametrize("prefix", ["/bank", ""], ids=["in the path", "only in root_path"])
def test_paths_are_relative_to_the_root_path(endpoint: Endpoint, prefix: str) -> None:
    app = protect(refusing(endpoint), URL, public=["/health"], socket=endpoint.path)
    client = TestClient(app, root_path="/bank")
    assert client.get(f"{prefix}/health").status_code == 200
    refused = client.post(f"{prefix}/mcp?a=%2F", headers={"authorization": f"Bearer {BOUND}"})
    assert json.loads(endpoint.requests[-1].partition("\r\n\r\n")[2])["url"] == f"{URL}?a=%2F"
    metadata = "/.well-known/oauth-protected-resource/bank/mcp"
    assert f'"https://gateway.example/bank{metadata}"' in refused.headers["www-authenticate"]
    document = client.get(prefix + metadata).json()
    assert document["resource"] == URL
    assert document["dpop_signing_alg_values_supported"] == ["ES256", "EdDSA", "Ed25519"]


def proof_for(url: str) -> dict[str, str]:
    claims = urlsafe_b64encode(json.dumps({"htu": url, "jti": uuid4().hex}).encode()).decode()
    return {"authorization": "DPoP a", "dpop": f"e30.{claims.rstrip('=')}.signature"}


@pytest.mark.parametrize(
    ("arrived", "signed", "checked"),
    [
        ("/a", "/v1/a", "/v1/a"),
        ("/v1/a", "/v1/a", "/v1/a"),
        ("/a", "/a", "/a"),
        ("/", "/v1", "/v1"),
        ("/", "/v1/", "/v1/"),
        ("/a@b", "/%761/a%40b", "/v1/a@b"),
        ("/a", "/v1/b", "/v1/a"),
        ("/a", "/v2/a", "/a"),
        ("/v1/a", "/v1/v1/a", "/v1/a"),
        ("/v1/a", "/a", "/v1/a"),
    ],
)
def test_a_proxy_may_strip_the_path_of_the_url(
    endpoint: Endpoint, arrived: str, signed: str, checked: str
) -> None:
    origin = "https://ledger.example"
    app = protect(refusing(endpoint), f"{origin}/v1", socket=endpoint.path)
    TestClient(app).get(arrived, headers=proof_for(origin + signed))
    assert json.loads(endpoint.requests[-1].partition("\r\n\r\n")[2])["url"] == origin + checked


def test_a_request_bound_token_cannot_claim_that_a_prefix_was_stripped(endpoint: Endpoint) -> None:
    origin = "https://ledger.example"
    claims = json.dumps({"request": {"target": f"{origin}/v1/users/7"}}).encode()
    token = BOUND.replace(".a.", f".{urlsafe_b64encode(claims).decode().rstrip('=')}.")
    app = protect(refusing(endpoint), f"{origin}/v1", socket=endpoint.path)
    TestClient(app).delete("/users/7", headers={"authorization": f"Bearer {token}"})
    assert json.loads(endpoint.requests[-1].partition("\r\n\r\n")[2])["url"] == f"{origin}/users/7"


def test_a_proof_is_accepted_once_even_if_the_verifier_accepts_it_again(endpoint: Endpoint) -> None:
    client = TestClient(protect(refusing(endpoint), URL, socket=endpoint.path))
    headers = proof_for("https://gateway.example/health")
    assert client.get("/health", headers=headers).status_code == 401
    endpoint.answer = accept_token
    assert client.get("/health", headers=headers).status_code == 200
    for copy in (headers, headers | {"dpop": headers["dpop"] + "2"}):
        challenge = client.get("/health", headers=copy).headers["www-authenticate"]
        assert challenge.startswith('DPoP algs="ES256 EdDSA Ed25519", error="invalid_dpop_proof"')
        assert "resource_metadata=" in challenge


def test_the_memory_of_proofs_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chancery._proofs.MAX_RECENT", 2)
    proofs = Proofs()
    assert all(map(proofs.add, range(6)))
    assert [it for it in range(6) if it in proofs] == [2, 3, 4, 5]


def test_a_proof_that_no_node_saw_is_never_forgotten_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chancery._proofs.MAX_RECENT", 2)
    proofs = Proofs()
    assert [proofs.add(it, is_local=True) for it in (1, 1, 2, 3)] == [True, False, True, False]
    assert [it for it in range(1, 10) if not proofs.add(it)] == [1, 2]
    assert not proofs.add(1)


@pytest.mark.parametrize("layout", ["protect outside", "both added", "both wrapped"])
def test_the_apps_cors_policy_answers_a_preflight(endpoint: Endpoint, layout: str) -> None:
    app: Any = refusing(endpoint)
    policy: dict[str, Any] = {"allow_origins": [BROWSER["origin"]], "allow_methods": ["*"]}
    if layout == "both wrapped":
        app = CORSMiddleware(app, **policy)
    else:
        app.add_middleware(CORSMiddleware, **policy)
    if layout == "both added":
        app.add_middleware(protect, url=URL, socket=endpoint.path)
    else:
        app = protect(app, URL, socket=endpoint.path)
    client = TestClient(app)
    assert client.options("/mcp", headers=PREFLIGHT).is_success
    assert not endpoint.requests
    assert client.options("/mcp", headers=PREFLIGHT | {"origin": "null"}).status_code == 400
    assert client.options("/mcp", headers=BROWSER).status_code == 401
    refused = client.post("/mcp", headers=PREFLIGHT)
    assert refused.status_code == 401
    assert refused.headers["access-control-allow-origin"] == BROWSER["origin"]


def test_a_preflight_never_reaches_a_handler(endpoint: Endpoint) -> None:
    client = TestClient(protect(refusing(endpoint), URL, socket=endpoint.path))
    assert client.options("/mcp", headers=PREFLIGHT).status_code == 401


def test_a_request_bound_token_has_a_limit_on_its_body(endpoint: Endpoint) -> None:
    app = protect(refusing(endpoint), URL, max_body=10, socket=endpoint.path)
    client = TestClient(app, headers={"authorization": f"Bearer {BOUND}"})
    assert client.post("/mcp", content=b"x" * 11).status_code == 413
    assert not endpoint.requests
