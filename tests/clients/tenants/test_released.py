"""Programs of release 0.11.0 work with tokens and settings that were introduced after that release."""

import json
import shutil
import time
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
from cryptography.hazmat.primitives.asymmetric import ec
from deployment import (
    NODES,
    ROOT,
    TENANTS,
    TOOLS,
    add_service,
    claims_of,
    deploy,
    mint,
    read,
    register,
    suspended,
)
from harness import SECRET
from harness.cluster import BEARER, LOCAL_UPSTREAMS, chancery
from harness.processes import TIMEOUT, run, serve, servers, until
from harness.web import Handler, Server
from jwt.algorithms import ECAlgorithm

# The audience of the Go example.
BOOKS, ARCHIVE = "https://ledger.example/v1", "https://archive.example"
GRANTS = [f"{BOOKS} ledger:read bearer", f"{ARCHIVE} read bearer", "connection:web GET / bearer"]
RULES = "--claim 'books={tenant}-books' --claim 'groups[]=a' --claim 'groups[]=b'"
RULES += f" --onward 'ledger:read {ARCHIVE} read'"


def released(arguments: str) -> str:
    return run(f"chancery-released {arguments}")


def setUpModule() -> None:
    deploy()
    assert "0.11.0" in released("--version")
    for agent in "clerk", "acme/clerk", "globex/clerk", "bookkeeper":
        register(agent, *GRANTS)


class Verifiers(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        add_service("books", BOOKS)
        chancery(f"audience put {BOOKS} --agent bookkeeper {RULES} --until nodes")

    def check(self, status_of: Callable[[str], int]) -> None:
        def tokens_of(tenant: str) -> list[str]:
            tokens = [
                mint(f"{tenant}/clerk", BOOKS, "ledger:read"),
                mint("clerk", BOOKS, "ledger:read", tenant),
            ]
            for claims in map(claims_of, tokens):
                assert claims["onward"], claims
                assert claims["tenant"] == tenant
                assert (claims["books"], claims["groups"]) == (f"{tenant}-books", ["a", "b"])
            return tokens

        acme, globex = map(tokens_of, TENANTS)
        until("the verifier was ready", lambda: status_of(acme[0]) != 503)
        assert [*map(status_of, acme + globex)] == [200, 200, 200, 200]
        with suspended("tenant acme", until="verifiers"):
            assert [*map(status_of, acme + globex + tokens_of("globex"))] == [401, 401, 200, 200, 200, 200]
        assert [*map(status_of, acme + tokens_of("acme"))] == [401, 401, 200, 200]

    def test_the_released_workload_agent_accepts_tenant_tokens_and_enforces_suspension(self) -> None:
        serve("workload", "chancery-released workload books --socket workload.sock", "")
        until("the workload agent was listening", Path("workload.sock").exists)
        http = httpx.Client(transport=httpx.HTTPTransport(uds="workload.sock"), timeout=TIMEOUT)
        self.check(
            lambda it: http.post("http://localhost/verify", json={"resource": BOOKS, "token": it}).status_code
        )

    def test_the_released_go_verifier_accepts_tenant_tokens_and_enforces_suspension(self) -> None:
        serve("go-ledger", f"{TOOLS}/go-ledger books", 8080)
        http = httpx.Client(base_url="http://127.0.0.1:8080", timeout=TIMEOUT)
        self.check(lambda it: http.get("/balance", headers={"Authorization": f"Bearer {it}"}).status_code)


class Ticks(Handler):
    """Streams N server-sent events in response to a request for `/N`."""

    def respond(self) -> None:
        def ticks() -> Iterator[str]:
            for _ in range(int(self.path[1:])):
                yield "data: tick"
                time.sleep(0.1)

        self.send_events(ticks())


# A script that reads a stream with a token for the tenant $1. When the stream closes, it sends another
# request with the same token, and prints the status.
STREAM = """
answer=$(curl -s --unix-socket $CHANCERY_SOCKET localhost/token -d resource=connection:web -d tenant=$1)
token=$(echo "$answer" | cut -d '"' -f 4)
curl -sN -H "Chancery-Token: $token" https://web.test/100000
curl -s -H "Chancery-Token: $token" https://web.test/1 -w 'closed, then %{http_code}'
"""


class Gateway(unittest.TestCase):
    def test_a_suspension_closes_only_the_tenants_streams(self) -> None:
        Server(Ticks, 443)
        released(f"gateway init gateway --root {ROOT} " + " ".join(f"--endpoint {it}" for it in NODES))
        chancery("gateway add old --public-key gateway/identity.pub --address 127.0.0.1:7443")
        serve("gateway", f"chancery-released gateway run gateway {LOCAL_UPSTREAMS}", 7443)
        shutil.copy("gateway/sealing-key.pub", ROOT.parent)
        chancery(f"connection add web --host web.test {BEARER} --secret-file - --until gateways", SECRET)
        Path("stream.sh").write_text(STREAM)
        for tenant in TENANTS:
            serve(f"{tenant}-own", f"chancery agent run {tenant}/clerk -- sh stream.sh {tenant}", "tick")
            serve(f"{tenant}-shared", f"chancery agent run clerk -- sh stream.sh {tenant}", "tick")

        def output(name: str) -> str:
            return Path(f"{name}.log").read_text()

        with suspended("tenant acme"):
            for name in "acme-own", "acme-shared":
                servers[name].wait(TIMEOUT)
                assert "closed, then 401" in output(name), output(name)
            for name in "globex-own", "globex-shared":
                count = output(name).count("tick") + 10
                until("the other stream had gone on", lambda: output(name).count("tick") > count)  # noqa: B023
                assert "closed" not in output(name)
                servers[name].terminate()


def entry(kind: str, key: str, value: str) -> dict[str, object]:
    return next(dict(it) for it in read(f"{kind} list") if it[key] == value)


class CommandLine(unittest.TestCase):
    def check(self, show: Callable[[], dict[str, object]], settings: list[str], edits: list[str]) -> None:
        """Runs each command in `edits` with the CLI of release 0.11.0.

        Each command must change the object that `show` returns, but preserve the fields named in `settings`.
        """
        for edit in edits:
            before = show()
            released(edit)
            after = show()
            assert after != before, edit
            assert all(after[it] and after[it] == before[it] for it in settings), (edit, after)

    def test_the_released_cli_preserves_newer_settings_when_editing_an_agent(self) -> None:
        register("editor", *GRANTS[:1])
        Path("agents.toml").write_text(
            f'[agent.editor]\nowners = ["platform"]\ngrants = ["{ARCHIVE} list"]\n'
        )
        edits = ["agent update editor --description new", "agent update editor --rate 5"]
        edits += [
            f"allow editor '{ARCHIVE} read'",
            f"disallow editor '{ARCHIVE} read'",
            "apply -f agents.toml",
        ]
        self.check(lambda: read("agent get editor"), ["any_tenant"], edits)

    def test_the_released_cli_preserves_newer_settings_when_editing_an_audience(self) -> None:
        audience = "https://edited.example"
        chancery(f"audience put {audience} --agent bookkeeper --ttl 2m {RULES}")
        edits = ["--algorithm ES256", "--status-list", "--no-status-list"]
        edits = [f"audience put {audience} {it}" for it in edits]
        self.check(
            lambda: entry("audience", "audience", audience),
            ["agent", "claims", "onward", "ttl_seconds"],
            edits,
        )

    def test_the_released_cli_preserves_newer_settings_when_editing_an_identity_provider(self) -> None:
        key = ECAlgorithm.to_jwk(ec.generate_private_key(ec.SECP256R1()).public_key(), as_dict=True)
        Path("edited.json").write_text(json.dumps({"keys": [key]}))
        chancery(f"grant-set put readers --grant '{ARCHIVE} read'")
        put = "platform people edited --issuer https://login.test --key-set edited.json"
        rule = "--people 'readers/{{email}} groups={} grant-set=readers agent=clerk'".format
        chancery(f"{put} {rule('a')} --tenant '{{org}}' --account-claim oid")
        edits = [f"{put} {rule('b')} --add", f"{put} {rule('c')} --replace"]
        self.check(lambda: entry("platform", "name", "edited"), ["tenant", "account_claim"], edits)
