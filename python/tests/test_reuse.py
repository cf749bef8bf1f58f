"""Reuse of a real node's verdicts, through `Guard`, ASGI and gRPC."""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from fastapi.testclient import TestClient
from jwt.utils import base64url_encode

import chancery.grpc
from authority import Authority, wait_for
from chancery import Auth, Caller, Guard, Refused, Stopped, _proofs, caller, protect
from chancery._direct import Direct, Misconfigured
from chancery._errors import Unavailable
from chancery._http import DEFERRED
from chancery._request_binding import sha256
from sites import Site

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")


@pytest.fixture
def site(authority: Authority) -> Iterator[Site]:
    site = Site.register(authority, reuse=True)
    yield site
    Guard(site.url, cluster=site.cluster)._flush()


@pytest.fixture
def guard(site: Site) -> Guard:
    return Guard(site.url, "read", cluster=site.cluster)


@pytest.fixture
def bearer(site: Site) -> str:
    return f"Bearer {Auth(site.url, cluster=site.agent('bearer')).token()}"


def hit[ResultT](site: Site, call: Callable[[], ResultT]) -> ResultT:
    """Repeats a call until it reuses a verdict."""
    results, hits = [], site.cluster.reuse_stats().hits

    def is_hit() -> bool:
        results.append(call())
        return site.cluster.reuse_stats().hits > hits

    wait_for(is_hit, "a hit", seconds=60)
    return results[-1]


def refusal(call: Callable[[], object]) -> tuple[int, str]:
    with pytest.raises(Refused) as refused:
        call()
    return refused.value.status, json.loads(refused.value.body)["error"]


def logs_each_call_once(site: Site, accepted: int) -> None:
    wait_for(lambda: site.count("accepted") >= accepted, "the call log", seconds=60)
    assert site.count("accepted") == accepted


def test_calls_from_many_threads_are_logged_once_and_none_passes_after_a_stop(
    site: Site, guard: Guard, bearer: str
) -> None:
    hit(site, lambda: guard.check(bearer, "GET", "/"))
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda _: guard.check(bearer, "GET", "/"), range(500)))
        accepted, stopping = sum(site.cluster.reuse_stats()), threads.submit(site.stop)
        while True:  # These calls keep the lease, so only a changed tag can end the verdict.
            has_returned = stopping.done()
            try:
                guard.check(bearer, "GET", "/")
            except Refused:
                break
            assert not has_returned
            accepted += 1
            time.sleep(0.005)
    logs_each_call_once(site, accepted)
    assert 0 < site.cluster.reuse_stats().hit_rate < 1


def test_a_verdict_serves_only_the_same_question_and_a_handler_cannot_change_it(
    site: Site, guard: Guard, bearer: str
) -> None:
    hit(site, lambda: guard.check(bearer, "GET", "/")).claims["own"].append("intruder")
    again = hit(site, lambda: asyncio.run(guard.check_async(bearer, "GET", "/")))
    assert again.owners == ("payments",)
    scoped = Guard(site.url, "write", cluster=site.cluster)
    assert refusal(lambda: scoped.check(bearer, "GET", "/")) == (403, "insufficient_scope")
    strict = Guard(site.url, "read", require="single_use", cluster=site.cluster)
    assert refusal(lambda: strict.check(bearer, "GET", "/"))[0] == 401
    assert refusal(lambda: guard.check(None, "GET", "/"))[0] == 401


def test_tool_limits_are_checked_for_each_hit_and_refused_without_a_tool(
    site: Site, guard: Guard
) -> None:
    token = Auth(site.url, tools="pay(amount<=5)", cluster=site.agent("bearer")).token()

    def pay(amount: int) -> Caller:
        return guard.check(f"Bearer {token}", "POST", "/", tool="pay", arguments={"amount": amount})

    hit(site, lambda: pay(5))
    accepted = sum(site.cluster.reuse_stats())
    assert refusal(lambda: pay(6)) == (403, "tool_call_not_allowed")
    assert refusal(lambda: guard.check(f"Bearer {token}", "POST", "/"))[0] == 403
    wait_for(lambda: site.count("refused") == 2, "the refusals")
    logs_each_call_once(site, accepted)


def test_a_proof_that_only_this_process_saw_cannot_be_replayed(site: Site, guard: Guard) -> None:
    auth, sent = Auth(site.url, cluster=site.agent()), {}

    def call(path: str = "/a", *, is_new: bool = True) -> Caller:
        sent.update(auth.headers("GET", f"{site.url}/a") if is_new else {})
        return guard.check(sent["Authorization"], "GET", path, dpop=sent["DPoP"])

    hit(site, call)
    assert refusal(lambda: call(is_new=False)) == (401, "invalid_dpop_proof")
    assert refusal(lambda: call("/b")) == (401, "invalid_dpop_proof")
    as_bearer = sent["Authorization"].replace("DPoP", "Bearer", 1)
    assert refusal(lambda: guard.check(as_bearer, "GET", "/a"))[0] == 401


def test_only_a_plain_and_recent_proof_is_accepted_without_a_node() -> None:
    signer, key = jwt.get_algorithm_by_name("ES256"), ec.generate_private_key(ec.SECP256R1())
    header = json.dumps({"alg": "ES256", "jwk": signer.to_jwk(key.public_key(), as_dict=True)})
    question = {"token": "t", "method": "GET", "url": "https://a.test/"}
    claims = {"jti": "1", "htm": "GET", "htu": "https://a.test/", "ath": sha256(b"t"), "iat": 100}

    def signed(payload: str, key: Any = key) -> str:
        text = b".".join(base64url_encode(it.encode()) for it in (header, payload))
        return (text + b"." + base64url_encode(signer.sign(text, key))).decode()

    plain = json.dumps(claims)
    changes: list[dict[str, Any]] = [{"iat": it} for it in (94, 106, "100", 10**400, None)]
    changes += [{"jti": it} for it in ("", 1, "\ud800", "a" * 4096)]
    changes += [{"htm": "get"}, {"htu": "https://a.test"}, {"ath": sha256(b"u")}, {"exp": 1}]
    doubtful = [signed(json.dumps(claims | it)) for it in changes]
    doubtful += [signed(f'{{"htm": "PUT", {plain[1:]}'), signed(f"[{plain}]"), signed("{]}")]
    doubtful += [signed(plain, ec.generate_private_key(ec.SECP256R1())), signed(plain) + "=="]
    doubtful += [signed(plain)[:-4], signed(plain) + ".", ""]
    assert _proofs.is_plainly_valid(question | {"dpop": signed(plain)}, 100)
    assert [it for it in doubtful if _proofs.is_plainly_valid(question | {"dpop": it}, 100)] == []
    other_request = signed(json.dumps(claims | {"htm": "PUT"}))
    assert _proofs.fingerprint(other_request) == _proofs.fingerprint(signed(plain))


def spy(
    monkeypatch: pytest.MonkeyPatch, lose: Callable[[Any], object] = lambda _: False
) -> list[Any]:
    """Returns the requests that nodes answer from now on. `lose` selects answers that are lost."""
    answered, ask = [], Direct.ask

    def noting(direct: Direct, prepare: Any, deadline: float) -> Any:
        sent = []
        answer = ask(direct, lambda: sent.append(prepare()) or sent[-1], deadline)  # type: ignore[func-returns-value]
        answered.append(sent[-1])
        if lose(sent[-1]):
            raise Unavailable("the answer was lost")
        return answer

    monkeypatch.setattr(Direct, "ask", noting)
    return answered


def test_running_work_learns_of_a_stop_from_a_renewal_and_then_the_process_falls_silent(
    site: Site, bearer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # With so long a pause between polls, only the renewal can tell.
    monkeypatch.setattr("chancery._polling.POLL_SECONDS", 3600)
    monkeypatch.setattr("chancery._hit_reporter.IDLE_SECONDS", 0)
    answered = spy(monkeypatch)

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await asyncio.sleep(60)

    client = TestClient(protect(app, site.url, cluster=site.cluster))
    with ThreadPoolExecutor() as threads:
        running = threads.submit(client.get, "/", headers={"authorization": bearer})
        wait_for(lambda: [it.target for it in answered].count("/lease") >= 2, "renewals")
        site.stop()
        assert running.result().json()["error"] == "stopped"
    assert [it.target for it in answered].count("/ended") == 1
    wait_for(lambda: "chancery-lease" not in [it.name for it in threading.enumerate()], "silence")


def test_a_report_whose_answer_is_lost_is_repeated_unchanged_and_stops_reuse_meanwhile(
    site: Site, guard: Guard, bearer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("chancery._hit_reporter.REPORT_SECONDS", 0.2)
    monkeypatch.setattr("chancery._hit_reporter.IDLE_SECONDS", 1)
    hit(site, lambda: guard.check(bearer, "GET", "/"))
    is_broken = True
    answered = spy(monkeypatch, lambda it: is_broken and b'"accepted"' in it.body)

    def reports() -> list[dict[str, Any]]:
        return [json.loads(it.body) for it in answered if it.target == "/calls"]

    def with_calls() -> list[dict[str, Any]]:
        guard.check(bearer, "GET", "/")
        return [it for it in reports() if it["tokens"]]

    wait_for(lambda: len(with_calls()) >= 3, "repeated reports")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("chancery._hit_reporter.PROMISE_SECONDS", 0.3)
        hits = site.cluster.reuse_stats().hits
        first, *repeated = with_calls()
        assert site.cluster.reuse_stats().hits == hits
    assert all(it == first for it in repeated)
    is_broken = False
    wait_for(lambda: not reports()[-1]["number"]["open"], "the closing report")
    logs_each_call_once(site, sum(site.cluster.reuse_stats()))


@pytest.mark.parametrize("reports", ["closed", "overdue"])
def test_a_call_that_nodes_check_twice_is_logged_once(
    site: Site, guard: Guard, bearer: str, monkeypatch: pytest.MonkeyPatch, reports: str
) -> None:
    if reports == "overdue":
        hit(site, lambda: guard.check(bearer, "GET", "/"))
        monkeypatch.setattr("chancery._hit_reporter.PROMISE_SECONDS", 0)
    ask = Direct.ask

    def ask_twice(direct: Direct, prepare: Any, deadline: float) -> Any:
        if prepare().target == "/verify":
            ask(direct, prepare, deadline)
        return ask(direct, prepare, deadline)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Direct, "ask", ask_twice)
        guard.check(bearer, "GET", "/")
    accepted = sum(site.cluster.reuse_stats())
    # The node stores this refusal after any record of its own for the call.
    refusal(lambda: Guard(site.url, "other", cluster=site.cluster).check(bearer, "GET", "/"))
    wait_for(lambda: site.count("refused"), "the refusal's record", seconds=60)
    guard._flush()
    logs_each_call_once(site, accepted)


def test_no_call_is_left_to_a_promise_whose_gap_would_not_cover_it(
    site: Site, guard: Guard, bearer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    hit(site, lambda: guard.check(bearer, "GET", "/"))
    for name in "PROMISE_SECONDS", "OVERDUE_SECONDS":
        monkeypatch.setattr(f"chancery._hit_reporter.{name}", 0)
    answered = spy(monkeypatch, lambda it: it.target == "/calls")
    guard.check(bearer, "GET", "/")
    assert [DEFERRED in it.headers for it in answered if it.target == "/verify"] == [False]
    monkeypatch.undo()


def test_a_node_records_the_calls_of_a_process_whose_reports_are_refused(
    site: Site, guard: Guard, bearer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Misconfigured("the report is refused")

    monkeypatch.setattr("chancery._hit_reporter.HitReporter._deliver", refuse)
    guard.check(bearer, "GET", "/")
    logs_each_call_once(site, 1)


def test_a_forked_worker_neither_hangs_on_its_parents_locks_nor_misses_a_stop(
    site: Site, guard: Guard, bearer: str
) -> None:
    """A fork inherits neither the thread that renews the lease, nor the holder of a lock."""
    inherited = hit(site, lambda: guard.check(bearer, "GET", "/"))
    context, reuse = multiprocessing.get_context("fork"), site.cluster._direct.reuse
    assert reuse
    parent_calls, child_calls = sum(site.cluster.reuse_stats()), context.Value("i")

    def work() -> None:
        assert site.cluster.reuse_stats() == (0, 0)
        hit(site, lambda: guard.check(bearer, "GET", "/"))
        child_calls.value = sum(site.cluster.reuse_stats())
        site.stop()
        assert refusal(lambda: guard.check(bearer, "GET", "/"))[0] == 401
        with pytest.raises(Stopped):
            inherited.check()

    worker = context.Process(target=work)
    with reuse.reporter.lock, reuse._lock, reuse.verdicts._lock, _proofs.accepted._lock:
        worker.start()
    worker.join(60)
    worker.kill()
    assert worker.exitcode == 0
    logs_each_call_once(site, parent_calls + child_calls.value)


PROGRAM = """
import json, signal, sys
from chancery import Cluster, Guard
from chancery._direct import Direct
url, profile, bearer, ending = sys.argv[1:]
ask = Direct.ask

def noting(direct, prepare, deadline):
    request = prepare()
    answer = ask(direct, lambda: request, deadline)
    if request.target == "/calls":
        print(json.loads(request.body)["number"]["open"], flush=True)
    return answer

Direct.ask = noting
cluster = Cluster(profile=profile, reuse=True)
guard = Guard(url, cluster=cluster)
while cluster.reuse_stats().hits < 5:
    guard.check(bearer, "GET", "/")
print(sum(cluster.reuse_stats()), file=sys.stderr)
if ending == "signal":
    signal.raise_signal(signal.SIGTERM)
    signal.pause()
"""


@pytest.mark.parametrize(("ending", "status"), [("exit", 0), ("signal", -signal.SIGTERM)])
def test_a_process_reports_its_hits_and_closes_reporting_before_it_ends(
    site: Site, bearer: str, ending: str, status: int
) -> None:
    command = [sys.executable, "-c", PROGRAM, site.url, str(site.profile), bearer, ending]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    marks = done.stdout.split()
    assert (done.returncode, marks[0], marks[-1]) == (status, "True", "False")
    logs_each_call_once(site, int(done.stderr))


def test_a_grpc_handler_gets_reused_verdicts_and_notices_a_stop(site: Site) -> None:
    def work(request: bytes, context: Any) -> bytes:
        if request:
            site.stop()
            assert caller().stopped.is_set()
            caller().check()
        return b""

    methods: Any = {"Work": grpc.unary_unary_rpc_method_handler(work)}
    handler = grpc.method_handlers_generic_handler("bank.Ledger", methods)
    interceptor = chancery.grpc.server_interceptor(site.url, "read", cluster=site.cluster)
    server = grpc.server(ThreadPoolExecutor(), [handler], [interceptor])
    target = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    with chancery.grpc.channel(target, Auth(site.url, cluster=site.agent("bearer"))) as channel:
        stub: Any = channel.unary_unary("/bank.Ledger/Work")
        hit(site, lambda: stub(b""))
        with pytest.raises(grpc.RpcError) as ended:
            stub(b"stop")
    server.stop(None)
    assert ended.value.code() == grpc.StatusCode.ABORTED
    logs_each_call_once(site, sum(site.cluster.reuse_stats()))
    assert {it["tool"] for it in site.authority.calls(f"{site.name}-agent")} == {"bank.Ledger/Work"}
