"""The kinds of step in tests/clients/vectors/scenarios.json. README.md describes them."""

import json
import re
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from string import Template
from threading import Semaphore
from typing import Any
from urllib.parse import urlencode, urljoin, urlsplit

import cluster
import jwt
import proxy
import settings
import state
import wire
from harness.cluster import chancery
from harness.processes import eventually, run, serve, servers, until
from targets import ECHO, Target

VECTORS = Path(__file__).parents[1] / "vectors"
REFUSALS = (400, 401, 403)
UPLOAD_BYTES = 5000
Step = dict[str, Any]
_requests = ThreadPoolExecutor(200)
_variant_ports = count(10000)
# If all targets started a further client at once, a small machine could miss the timeout.
_variant_slots = Semaphore(3)


class Trial:
    """One run of a scenario against one target. Each trial has its own agent."""

    def __init__(self, target: Target, number: int) -> None:
        self.target, self.number = target, number
        self.agent = f"s{number}-{target.name}"
        self.variables = {
            "agent": self.agent,
            "client": f"{target.name}-client",
            "owner": f"s{number}",
            "set": f"s{number}",
            "audience": target.audience,
            "url": urljoin(target.audience, target.path),
            "scope": target.scope,
            "echo": f"{ECHO}/s{number}",
            "issuer": cluster.ISSUER,
            "root": str(cluster.ROOT),
            "mint": f"chancery token mint --profile profiles/{self.agent} --timeout 30s",
        }
        self.variables["for"] = self.fill("--audience $audience --scope $scope")
        self.running: dict[str, Future[wire.Response]] = {}
        # How many calls each token has made only to warm the service's cache.
        self.warming_calls: Counter[str] = Counter()

    def register(self) -> None:
        key = f"--public-key profiles/{self.agent}/identity.pub"
        chancery(f"agent key profiles/{self.agent}")
        chancery(self.fill(f"agent register $agent --owner $owner --grant-set $set {key} --until nodes"))
        actor = {"sub": f"spiffe://example.org/{self.agent}"}
        Path(f"{self.agent}.person").write_text(
            cluster.provider_token(cluster.PEOPLE, self.agent, may_act=actor)
        )
        self.variables["pod"] = cluster.provider_token(cluster.PLATFORM, self.agent, kind="pod")

    def fill(self, text: str) -> str:
        return Template(text).substitute(self.variables)

    def bearer(self, step: Step) -> list[str]:
        token = self.fill(step.get("token", "$token"))
        return [f"Authorization: Bearer {token}"] if token else []

    def send(self, headers: list[str], rpc: str = "") -> wire.Response:
        """Sends the target's default request: a GET, or a POST for a JSON-RPC service."""
        it = self.target
        if not it.rpc:
            return wire.send(it.port, "GET", it.path, headers)
        return wire.send(it.port, "POST", it.path, headers, wire.rpc(rpc or it.rpc), f"localhost:{it.port}")

    def warm(self, token: str, headers: Callable[[], list[str]]) -> None:
        """Calls a service that has the capability `warm` until it reuses its verdict on `token`."""
        hits: list[int] = []

        def is_hit() -> bool:
            answer = self.send(headers())
            if answer.status == 200:
                self.warming_calls[token] += 1
                hits.append(wire.reuse_stats(answer).hits)
            return len(hits) > 1 and hits[-1] > hits[-2]

        if self.target.has("warm"):
            until("the service reused a verdict", is_hit)

    def warm_bound(self, token: str, header: dict[str, Any] | None = None) -> None:
        def headers() -> list[str]:
            proof = wire.proof("GET", self.variables["url"], token, header=header)
            return [f"Authorization: DPoP {token}", f"DPoP: {proof}"]

        if self.target.has("dpop"):
            self.warm(token, headers)

    def log(self) -> list[str]:
        return Path(f"{self.target.name}-service.log").read_text().splitlines()

    def run(self, step: Step) -> None:
        output = run(self.fill(step["run"])).strip()
        if "save" in step:
            found = re.search(step.get("match", "(.*)"), output)
            assert found, output
            self.variables[step["save"]] = found[1]

    def get(self, step: Step) -> None:
        expected = step["get"] if isinstance(step["get"], list) else [step["get"]]
        answers = []

        def is_expected() -> bool:
            answers.append(self.send(self.bearer(step)))
            return answers[-1][0] in expected

        for _ in range(step.get("times", 1)):
            assert eventually(is_expected) if step.get("eventually") else is_expected(), answers[-1]
        if "body" in step and self.target.scope == "read":
            assert json.loads(answers[-1][1]) == json.loads(self.fill(json.dumps(step["body"]))), answers[-1]
        if expected == [200]:
            self.warm(self.fill(step.get("token", "$token")), lambda: self.bearer(step))

    def claims(self, step: Step) -> None:
        if not self.target.has("claims"):
            self.get(step | {"get": 200})
            return
        status, body, _ = wire.send(self.target.port, "GET", "/claims", self.bearer(step))
        assert (status, json.loads(body)) == (200, json.loads(self.fill(json.dumps(step["claims"])))), body

    def start(self, step: Step) -> None:
        """Starts each kind of long-running request that the step lists and the target supports."""
        for kind in filter(self.target.has, step["start"]):
            line, target = f"began {self.agent}-{kind}", f"/{kind}?id={self.agent}-{kind}"
            request = _requests.submit(wire.send, self.target.port, "POST", target, self.bearer(step), "{}")
            self.running[kind] = request
            if kind == "hold":
                assert request.result()[0] == 202, request.result()
            until(line, lambda: line in self.log())  # noqa: B023

    def work(self, step: Step) -> None:
        for kind, request in self.running.items():
            line = f"ended {self.agent}-{kind}"
            if step["work"] == "running":
                assert line not in self.log() and (kind == "hold" or not request.done()), f"{kind} has ended"
            else:
                until(line, lambda: line in self.log())  # noqa: B023
                assert request.result()[0] == (202 if kind == "hold" else 403), (kind, request.result())

    def replay(self, step: Step) -> None:
        if self.target.has("dpop"):
            token, method = self.variables["bound"], "POST" if self.target.rpc else "GET"
            self.warm_bound(token)
            proof = self.variables.setdefault("proof", wire.proof(method, self.variables["url"], token))
            answer = self.send([f"Authorization: DPoP {token}", f"DPoP: {proof}"])
            assert answer.status == step["replay"], answer

    def records(self, step: Step) -> None:
        text = self.fill(step.get("token", "$token"))
        token = jwt.decode(text, options={"verify_signature": False})
        expected = Counter(step["records"]) + Counter(accepted=self.warming_calls[text])
        counts: dict[str, int] = {}

        def is_complete() -> bool:
            counts.clear()
            for group in json.loads(chancery(f"calls --token={token['jti']} --output json"))["groups"]:
                counts[group["outcome"]] = counts.get(group["outcome"], 0) + group["count"]
            return all(counts.get(outcome, 0) >= number for outcome, number in expected.items())

        assert eventually(is_complete) and counts == expected, counts

    def service(self, step: Step) -> None:
        number = {"freeze": signal.SIGSTOP, "thaw": signal.SIGCONT}[step["service"]]
        cluster.signal_tree(f"{self.target.name}-service", number)

    def call(self, step: Step) -> None:
        """Makes the target's client call the suite's echo service, and checks the result.

        Each URL directory of that service is a separate audience, and so needs its own token.
        """
        capabilities = self.target.client or []
        directory = f"/s{self.number}/{step['call']}"
        path = f"{directory}/{self.target.name}"
        query = {"audience": ECHO + directory, "url": ECHO + path, "method": step.get("method", "GET")}
        query |= {name: self.fill(step[name]) for name in ("tenant", "subject_token") if name in step}
        if step.get("fork") and "fork" in capabilities:
            query["fork"] = "1"
        if uploads := step.get("upload") and "upload" in capabilities:
            query["upload"] = str(UPLOAD_BYTES)
        words, expected = [], step["expect"] if isinstance(step["expect"], list) else [step["expect"]]

        def is_expected() -> bool:
            wire.received.pop(path, None)
            words.append(wire.send(port, "GET", f"/?{urlencode(query)}", []).body.strip())
            return words[-1] in expected

        with self._client(step.get("settings")) as port:
            assert eventually(is_expected) if step.get("eventually") else is_expected(), words[-1]
        received = wire.received.get(path, [])
        if uploads:
            sizes = [len(it.body) for it in received]
            assert sizes == [UPLOAD_BYTES] * (2 if words[-1] == "200" else 1), (words[-1], sizes)
        if "sent" in step:
            claims = jwt.decode(received[-1].token, options={"verify_signature": False})
            sent = {name: claims.get(name) for name in step["sent"]}
            assert sent == json.loads(self.fill(json.dumps(step["sent"]))), sent
        if "requests" in step:
            scheme = "DPoP" if "dpop" in capabilities else "Bearer"
            schemes = [it.scheme for it in received]
            assert schemes == [scheme] * step["requests"], schemes

    @contextmanager
    def _client(self, variant: str | None) -> Iterator[int]:
        """Yields the port of the target's client, or of a further one with a variant of its settings."""
        if variant is None:
            yield self.target.port + 1
            return
        profile, variables = settings.prepare(self.target, variant)
        port, name = next(_variant_ports), profile.name
        _variant_slots.acquire()
        try:
            serve(name, f"env -C {profile} {self.target.command(profile, variables, f'client {port}')}", port)
            yield port
        finally:
            _variant_slots.release()
            with suppress(ProcessLookupError):
                cluster.signal_tree(name, signal.SIGKILL)
            servers.pop(name).wait()

    def proxy(self, step: Step) -> None:
        # The examples have fixed routes.
        if self.target.has("dpop") and self.target.has("claims"):
            token, url = self.variables["token"], urljoin(self.target.audience, step["signed"])
            self.warm_bound(token)
            headers = [f"Authorization: DPoP {token}", f"DPoP: {wire.proof('GET', url, token)}"]
            answer = wire.send(self.target.port + proxy.OFFSET, "GET", step["proxy"], headers)
            assert answer.status == step["expect"], answer

    def state(self, step: Step) -> None:
        first, second = (self.bearer({"token": it}) for it in step["state"])
        state.check(self.target, first, second)

    def vectors(self, step: Step) -> None:
        file = json.loads((VECTORS / step["vectors"]).read_text())
        checks = {
            "restrictions.json": [self._restrictions],
            "dpop.json": [self._proofs, self._signatures],
            "tool-calls.json": [self._tool_calls],
        }
        failed = [it for check in checks[step["vectors"]] for it in check(file)]
        assert not failed, failed

    def _restrictions(self, file: dict[str, Any]) -> list[str]:
        return [failure for vector in file["vectors"] if (failure := self._restriction(vector))]

    def _restriction(self, vector: dict[str, Any]) -> str | None:
        if vector.get("svid"):
            token = wire.mint_svid(f"profiles/{self.agent}", self.target.audience)
        else:
            token = run(self.fill(vector["run"])).strip()
        rpc = self.target.tool_rpc if vector.get("calls_tool") else ""
        expected = 401 if self.target.has("one-refusal") and vector["status"] != 200 else vector["status"]
        answers = []

        def is_expected() -> bool:
            answers.append(answer := self.send([f"Authorization: Bearer {token}"], rpc))
            return answer.status == expected or bool(rpc) and "allowed" in answer.body.lower()

        if "then" in vector:
            run(self.fill(vector["then"]))
            passed = eventually(is_expected)
        else:
            passed = [is_expected() for _ in range(vector.get("uses", 1))][-1]
        return None if passed else f"{vector['name']}: {answers[-1].status} {answers[-1].body}"

    def _proofs(self, file: dict[str, Any]) -> list[str]:
        """Runs the DPoP test vectors, and returns the failures.

        HTTP servers refuse malformed requests with different statuses, so any 4xx counts as a refusal.
        """
        audience, failed = urlsplit(self.target.audience), []

        def local(text: str) -> str:
            if audience.scheme == "http":
                return text.replace("https://ledger.example", f"http://{audience.netloc}")
            suffix = audience.netloc.removeprefix("ledger.example")
            return re.sub(r"(?i)ledger\.example", lambda it: it[0] + suffix, text)

        is_example = self.target.path != file["request"]["target"]
        for vector in file["vectors"]:
            # Skip vectors that need a second audience, because each service under test has only one. For the
            # services from `examples/`, also skip vectors that change the URL, because their route and host
            # are fixed.
            if "resource" in vector or (is_example and ("target" in vector or "htu" in str(vector))):
                continue
            if self.target.rpc and ("method" in vector or "host" in vector):
                continue
            # Runtimes with the Fetch API, such as workerd, normalize the URL before the service sees it. Skip
            # the vectors that this would alter: those with a relative path or `/../`.
            if self.target.has("normalized-urls") and re.search(
                r"^[^/:]+$|/\.\./", vector.get("target", "/")
            ):
                continue
            text = local(json.dumps([{**file["request"], **vector}, file["proof"]]))
            request, usual = json.loads(text.replace("/v1/accounts", self.target.path))
            token = self.variables[request["token"]]
            self.warm_bound(self.variables["bound"])
            self.warm(self.variables["bearer"], lambda: self.bearer({"token": "$bearer"}))
            headers = [f"Authorization: {request['scheme']}{token}"]
            for proof in request["proofs"]:
                if isinstance(proof, dict):
                    it = usual | proof
                    covered = {"token": token, "other": "other", "none": None}[it["ath"]]
                    method = "POST" if self.target.rpc else it["htm"]
                    proof = wire.proof(method, it["htu"], covered, it["key"], it["age"])
                headers.append(f"DPoP: {proof}")
            for _ in range(1 + request["replayed"]):
                line = self.target.port, request["method"], request["target"]
                status, body, _ = (
                    self.send(headers) if self.target.rpc else wire.send(*line, headers, "", request["host"])
                )
            is_valid = vector["status"] == 200 and (self.target.has("dpop") or request["token"] == "bearer")
            # Many servers answer `OPTIONS *` themselves, without a body. Count that as a refusal.
            is_refused = 400 <= status < 500 or (request["target"] == "*" and not body)
            if not (status == 200 if is_valid else is_refused):
                failed.append(f"{vector['name']}: {status}")
        return failed

    def _signatures(self, file: dict[str, Any]) -> list[str]:
        failed = []
        for vector in file["signatures"] if self.target.has("dpop") else []:
            header = {"alg": "ES256"} | vector.get("header", {})
            form = {"resource": self.target.audience, "scope": self.target.scope} | vector.get("token", {})
            token = wire.mint(f"profiles/{self.agent}", form, {"alg": header["alg"]})
            method, url = "POST" if self.target.rpc else "GET", self.variables["url"]
            if "token" not in vector:
                self.warm_bound(token, {"alg": header["alg"]})
            proof = wire.proof(method, url, token, age=vector.get("age", 0), header=header)
            answer = self.send([f"Authorization: DPoP {token}", f"DPoP: {proof}"])
            challenge = ", ".join(answer.headers.get_all("WWW-Authenticate", []))
            is_challenged = "error" not in vector or re.search(
                f'DPoP .*algs="ES256 EdDSA Ed25519".*error="{vector["error"]}"', challenge
            )
            if answer.status != vector["status"] or not is_challenged:
                failed.append(f"{vector['name']}: {answer.status} {challenge}")
        return failed

    def _tool_calls(self, file: dict[str, Any]) -> list[str]:
        tokens, failed = {}, []
        for name, limits in file["limits"].items():
            form = {"resource": self.target.audience, "scope": self.target.scope}
            form |= {"authorization_details": json.dumps(limits)} if limits else {}
            tokens[name] = [f"Authorization: Bearer {wire.mint(f'profiles/{self.agent}', form)}"]
        if not self.target.has("tools"):
            # This service does not check individual tool calls: at most, it treats its whole route as one
            # tool. It must refuse every token that is limited to specific tools. That leaves out the tokens
            # named `any` (allows every tool) and `none` (has no limits).
            limited = {name: it for name, it in tokens.items() if name not in ("none", "any")}
            answers = {name: self.send(it, self.target.tool_rpc) for name, it in limited.items()}
            # Return the tokens that were not refused. A JSON-RPC service reports a refusal in the body
            # instead of the HTTP status.
            return [
                f"{name}: {status} {body}"
                for name, (status, body, _) in answers.items()
                if not ("allowed" in body.lower() if self.target.rpc else status in REFUSALS)
            ]
        self.target.declare_checks("tools")
        try:
            for vector in file["vectors"]:
                call = {it: vector[it] for it in ("tool", "arguments", "action", "location") if it in vector}
                answer = wire.send(
                    self.target.port, "POST", "/tool", tokens[vector["limits"]], json.dumps(call)
                )
                if answer.status != (403 if vector["refusal"] else 200):
                    failed.append(f"{vector['name']}: {answer.status}")
        finally:
            self.target.declare_checks("none")
        return failed
