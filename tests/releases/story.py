"""Creates one of everything that a build can store, and records the output of each read-only command."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import Any

from provider import CLIENT, TRUST_DOMAIN, Provider

LEDGER = "https://ledger.example/v1"
PAY = "https://pay.example/v1"
# Read-only commands whose output is recorded. The tests run them again with the current build.
ONLINE_COMMANDS = """
activity
agent instances billing
agent list
approve
audience list
budget list
calls --each
checkpoint keys
connection list
connection operations api
connection recording api
findings --all
grant-set list
held --all
history --limit 0
operator list
owner list
platform list
pool list
price list
review research --unused 1s
service list
settings show
trust-domain list
whoami
whoami --profile eva
whoami --profile instance
whoami --profile person
"""
OFFLINE_COMMANDS = """
prove check mint.tlog-proof --keys chancery.keys
records find
records sums --by grant
records verify
"""
ROUTES = """
[operations."refunds.create"]
routes = ["POST /v1/refunds"]
arguments.amount = { type = "number" }
arguments.charge = { resource = true }
"""
LISTENERS = ("api", "peer", "admin")
TIMEOUT_SECONDS = 60


def until(said: str, holds: Callable[[], bool]) -> None:
    """Waits until a condition holds."""
    end = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        if time.monotonic() > end:
            sys.exit(f"record: it never came that {said}")
        time.sleep(0.05)


class Cluster:
    """Runs `chancery dev` in a directory, and commands against it."""

    def __init__(self, home: Path, binary: Path, port: int) -> None:
        self.home = home
        self._binary = binary
        self._environment = {name: value for name, value in os.environ.items() if "CHANCERY" not in name}
        self._log = home / "dev.log"
        ports = ["--api-port", str(port), "--peer-port", str(port + 1), "--admin-port", str(port + 2)]
        flags = ["--no-gateway", *ports]
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                [binary, "dev", "./cluster", *flags], cwd=home, env=self._environment, stderr=log
            )
        until("`chancery dev` served", self._serves)

    def _serves(self) -> bool:
        log = self._log.read_text()
        if self._process.poll() is not None:
            sys.exit(f"record: `chancery dev` ended: {log}")
        return "Ctrl-C ends it." in log

    def stop(self) -> None:
        self._process.terminate()
        if self._process.wait() != 0:
            sys.exit(f"record: `chancery dev` did not stop cleanly: {self._log.read_text()}")
        self._log.unlink()

    def run(self, *words: str, by: str = "cluster/profile", refused: bool = False) -> str:
        """Runs a command with the profile `by`, and returns its output."""
        environment = self._environment | {"CHANCERY_PROFILE": by}
        answer = subprocess.run(
            [self._binary, *words], cwd=self.home, env=environment, capture_output=True, text=True
        )
        if answer.returncode != 0 and not refused:
            sys.exit(f"record: chancery {' '.join(words)}: {answer.stderr}")
        return answer.stdout

    def start(self, line: str) -> subprocess.Popen[str]:
        """Starts a command whose input and output are pipes."""
        return subprocess.Popen(
            [self._binary, *shlex.split(line)],
            cwd=self.home,
            env=self._environment | {"CHANCERY_PROFILE": "cluster/profile"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def type(self, lines: str, by: str = "cluster/profile") -> None:
        """Runs each line as a command. A trailing backslash continues a line."""
        for line in lines.replace("\\\n", "").strip().splitlines():
            self.run(*shlex.split(line), by=by)

    def record(self, *words: str) -> dict[str, Any]:
        """The single JSON object that a command prints."""
        (shown,) = self.listed(*words)
        return shown

    def listed(self, *words: str) -> list[dict[str, Any]]:
        """The JSON objects that a command prints."""
        shown = json.loads(self.run(*words, "--output", "json"))
        return shown if isinstance(shown, list) else [shown]


def principals(cluster: Cluster) -> None:
    for name in ("anna", "bob", "carol", "dora"):
        cluster.run("operator", "key", name)
    for name in ("billing", "planner", "scout", "gone"):
        cluster.run("agent", "key", name)
    cluster.run("service", "key", "ledger")
    cluster.type(f"""
owner add payments --description 'Zahlungen, 支払い'
owner add research
operator add anna --role registrar --role responder --public-key anna/identity.pub
operator add bob --role admin --public-key bob/identity.pub
operator add carol --role admin --role registrar --public-key carol/identity.pub
operator add dora --role registrar --public-key dora/identity.pub --owner payments --expires 30d
service add ledger --audience {LEDGER} --public-key ledger/identity.pub
grant-set put readers --grant 'https://ledger.example/* ledger:read bearer'
grant-set put writers --grant '{LEDGER} ledger:write ttl=2m depth=1'
grant-set share readers --with payments
""")


def agents(cluster: Cluster) -> None:
    pay = f"{PAY} pay:send until=90d tool=pay.send(amount<=100,currency=EUR|USD)"
    cluster.type(f"""
agent register billing --owner payments --public-key billing/identity.pub --rate 50 \
  --description 'Rechnungen – café'
agent update billing --grant 'https://ledger.example/* ledger:read ledger:write bearer' --grant '{pay}'
agent register planner --owner research --public-key planner/identity.pub \
  --grant-set readers --grant-set writers
agent register scout --owner research --public-key scout/identity.pub --grant-set readers --expires 30d
agent register gone --owner research --public-key gone/identity.pub
agent remove gone --reason 'it was replaced'
agent public-key billing/identity.pub
agent public-key ledger/identity.pub
audience put {PAY} --algorithm ES256 --status-list
workload-root renew --ca cluster/ca
""")
    cluster.run("certificate", "issue", "svid", by="billing")


def instances(cluster: Cluster) -> None:
    cluster.type("""
agent secret billing --lasts 90d --out used.secret
agent enrol used.secret instance --description 'host 1'
agent secret planner --lasts 90d --out stopped.secret
agent enrol stopped.secret stopped --description 'host 2'
agent secret billing --valid 7d --out unused.secret
""")


def platforms(cluster: Cluster, provider: Provider) -> None:
    trust = f"--issuer {provider.url} --key-set provider.json"
    sign_in = f"--client-id {CLIENT} --people '{{email}} groups=on-call role=responder'"
    cluster.type(f"""
platform put ci {trust} --rule 'ci/{{repository_id}} branch=main like=billing lasts=90d'
platform people company {trust} --audience app --people 'people/{{sub}} grant-set=readers agent=planner'
platform operators acme --issuer {provider.url} --roots provider.pem {sign_in}
trust-domain put {TRUST_DOMAIN} --bundle-url {provider.url}/bundle --roots provider.pem
""")
    home = cluster.home
    issuer = cluster.record("settings", "show")["issuer_url"]
    (home / "job.jwt").write_text(provider.token(issuer, sub="job", repository_id="74", branch="main"))
    (home / "person.jwt").write_text(provider.token("app", sub="eva"))
    (home / "platform.toml").write_text(cluster.run("platform", "access", "--token-file", "job.jwt"))
    run = ["agent", "run", "--platform", "platform.toml", "--dir", "job", "--description", "a job"]
    cluster.run(*run, "--exclusive", "--", "true")
    node = cluster.record("node", "list")["api_address"]
    cluster.run("login", "--device", "--endpoint", node, "--root", "cluster/profile/root.pem", by="eva")
    # Configure the provider's keys statically, because it is not running when the tests open the data.
    cluster.type(f"platform operators acme {trust} {sign_in}")
    until("the bundle was fetched", lambda: cluster.record("trust-domain", "list")["keys"] > 0)


def tokens(cluster: Cluster) -> None:
    """Mints tokens, and revokes some of them."""
    mint = f"token mint --audience {LEDGER} --scope ledger:read"
    cluster.type(f"{mint} --out token-bound\n{mint} --out token-revoked", by="billing")
    cluster.type(f"{mint} --bearer --may-act planner --out token-for-planner", by="billing")
    person = f"person.jwt --audience {LEDGER} --scope ledger:read"
    cluster.type(
        f"token exchange token-for-planner --bearer --out token-exchanged\n"
        f"token exchange {person} --bearer --out token-of-person",
        by="planner",
    )
    for profile in ("scout", "instance", "stopped"):
        cluster.type(f"{mint} --bearer --out token-{profile}", by=profile)
    pay = f"token mint --audience {PAY} --scope pay:send --tool 'pay.send(amount<=5,currency=EUR)'"
    cluster.type(f"{pay} --out listed.jwt", by="billing")
    stopped = cluster.record("agent", "instances", "planner")["number"]
    cluster.type(f"""
token revoke token-revoked --reason 'its log was public'
suspend agent scout --reason 'it calls too much'
suspend instance {stopped} --reason 'its disk was copied'
suspend owner travel --reason 'nobody knows it yet'
suspend grant-set writers --reason 'under review'
suspend agent ci/74 --reason 'it failed'
resume agent ci/74 --reason 'it is fixed'
revoke agent ci/74 --reason 'its log was public'
slow planner --for 7d --reason 'what is it doing?'
slow billing --reason 'what is it doing?'
epoch rotate --reason 'kept for later releases'
""")
    slowed = next(it for it in cluster.listed("findings") if it["agent"].endswith("/billing"))
    cluster.run("findings", "close", str(slowed["number"]), "--safe", "--reason", "month end")
    used = ("review", "research", "--unused", "1s")
    until("the last use is known", lambda: all(agent["last"] for agent in cluster.listed(*used)))


def gateways(cluster: Cluster, port: int) -> None:
    """Registers a gateway, a connection with a sealed secret and a route file, prices and budgets."""
    secret = cluster.home / "api.secret"
    secret.touch(0o600)
    secret.write_text("for-tests-only-4f9c2e71b8d05a36")
    (cluster.home / "routes.toml").write_text(ROUTES)
    cluster.type(f"""
gateway init east
connection add api --host api.example --header 'X-Api-Key: {{}}' --secret-file api.secret \
  --sealing-key east/sealing-key.pub
connection routes api --file routes.toml
connection recording api --paths true
grant-set put callers --grant 'connection:api GET /v1'
allow support 'connection:api tool=refunds.create(amount<=100,charge~ch_*)'
budget set billing api 100 calls/day
budget set --owner research api 5M tokens/month
price set api small-model 0.15 0.60 --cached 0.075
budget set billing 20 usd/day
gateway add east --public-key east/identity.pub --address 127.0.0.1:{port}
""")
    secret.unlink()


def mints_of(cluster: Cluster, name: str) -> int:
    return sum(agent["day"] for agent in cluster.listed("activity") if agent["agent"].endswith(f"/{name}"))


def calls(cluster: Cluster, port: int) -> None:
    """Runs the gateway for one refused call, whose record names its operation."""
    refund = "agent run support -- curl --silent https://api.example/v1/refunds -d amount=500&charge=ch_1"
    with cluster.start(f"gateway run east --listen 127.0.0.1:{port} --log error") as gateway:
        try:
            until("the call was refused", lambda: "not_granted" in cluster.run(*refund.split(), refused=True))
        finally:
            gateway.terminate()
    until("the call was recorded", lambda: "refunds.create" in cluster.run("calls", "--each"))
    until("its certificate and token were counted", lambda: mints_of(cluster, "support") >= 2)
    until("the call was counted", lambda: any(agent["calls"] for agent in cluster.listed("activity")))


def people(cluster: Cluster, provider: Provider, port: int) -> None:
    """A person logs in, and their run makes a call within their budget and one that needs approval."""
    grants = "--grant 'connection:api GET /v1' --grant 'connection:api DELETE /v1/ approval=required'"
    trust = f"--issuer {provider.url} --audience {CLIENT}-people"
    rule = "--people 'staff/{sub} groups=on-call grant-set=staff agent=coder'"
    cluster.type(f"""
agent register coder --owner research --people-only {grants}
grant-set put staff {grants}
platform people staff {trust} --roots provider.pem {rule}
budget set --each-person api 100 calls/day
""")
    node = cluster.record("node", "list")["api_address"]
    cluster.type(f"login staff --device --endpoint {node} --root cluster/profile/root.pem", by="person")
    script = "curl --silent https://api.example/v1; curl --silent --request DELETE https://api.example/v1/7"
    call = ["agent", "run", "coder", "--", "sh", "-c", script]
    flags = f"--listen 127.0.0.1:{port} --approval-wait 0s --log error"
    with cluster.start(f"gateway run east {flags}") as gateway:
        try:
            until("a call was held", lambda: "chancery held" in cluster.run(*call, by="person", refused=True))
        finally:
            gateway.terminate()
    until("its token was counted", lambda: mints_of(cluster, "coder") >= 1)
    until("its calls were recorded", lambda: "CALL_NEEDS_APPROVAL" in cluster.run("calls", "--each"))
    cluster.type(f"platform people staff {trust} --key-set provider.json {rule}")


def held_calls(cluster: Cluster, port: int) -> None:
    """Creates an approved, a declined and a pending held call.

    Calls with curl instead of `agent run`, because a run's held calls would end when the run exits.
    """
    cluster.run("agent", "key", "clerk")
    grant = "--grant 'connection:api DELETE /v1/ approval=required'"
    cluster.type(f"agent register clerk --owner payments --public-key clerk/identity.pub {grant}")
    token = cluster.run("token", "mint", "--audience", "connection:api", by="clerk").strip()
    curl = ["curl", "--silent", "--insecure", "--noproxy", "*", "--request", "DELETE"]
    curl += ["--cert", "clerk/identity.pem", "--key", "clerk/identity.key", "--oauth2-bearer", token]

    def are_held() -> bool:
        urls = [f"https://127.0.0.1:{port}/api/api.example/v1/{number}" for number in (1, 2, 3)]
        subprocess.run([*curl, *urls], cwd=cluster.home, check=False, capture_output=True)
        return len(cluster.listed("held")) == len(urls)

    flags = f"--listen 127.0.0.1:{port} --approval-wait 0s --log error"
    with cluster.start(f"gateway run east {flags}") as gateway:
        try:
            until("the calls were held", are_held)
        finally:
            gateway.terminate()
    until("its token was counted", lambda: mints_of(cluster, "clerk") >= 1)
    until("its calls were recorded", lambda: "/v1/3" in cluster.run("calls", "--each"))
    approved, declined, _ = (call["number"] for call in cluster.listed("held"))
    cluster.type(f"held approve {approved}\nheld decline {declined} --reason 'it is still needed'")


def account(cluster: Cluster, provider: Provider) -> None:
    """Signs in to an OAuth account, and answers as the browser would."""
    endpoints = f"--set authorization-url={provider.url}/authorize --set token-url={provider.url}/token"
    client = f"--set client-id={CLIENT} --roots provider.pem"
    command = f"connection add notes --host notes.example --login --paste {endpoints} {client}"
    with cluster.start(command) as add:
        assert add.stdout
        page = next(line for line in add.stdout if "state=" in line)
        (state,) = urllib.parse.parse_qs(page.strip())["state"]
        said, _ = add.communicate(f"http://127.0.0.1/?code=code&state={state}\n")
    if add.returncode != 0:
        sys.exit(f"record: the sign-in failed: {said}")


def during_suspensions(cluster: Cluster, provider: Provider) -> None:
    """Makes changes after which the state stores links and an identity provider's previous rules."""
    cluster.type(f"""
grant-set put writers --grant '{PAY} pay:send ttl=2m depth=1'
platform put ci --issuer {provider.url} --key-set provider.json \
  --rule 'ci/{{repository_id}} branch=release like=billing lasts=90d'
""")


def tenants(cluster: Cluster) -> None:
    """Adds two tenants, of which one is suspended, a shared agent and an audience with custom claims."""
    cluster.run("agent", "key", "assistant")
    cluster.type(f"""
owner add acme --tenant
owner add globex --tenant
agent register assistant --owner research --any-tenant --public-key assistant/identity.pub \
  --grant '{LEDGER} ledger:read bearer'
audience put https://s3.example --claim 'policy={{tenant}}-rw scope=s3:write'
""")
    mint = f"token mint --audience {LEDGER} --scope ledger:read --bearer"
    for tenant in ("acme", "globex"):
        cluster.type(f"{mint} --tenant {tenant} --out token-{tenant}", by="assistant")
    cluster.type("suspend tenant globex --reason 'the contract has ended'")


def pool(cluster: Cluster, port: int) -> None:
    """Creates a pool, whose only replica mints a token and leaves."""
    cluster.type("pool create web --ca cluster/ca --network 127.0.0.0/8 --max-size 10 --secret pool.secret")
    listen = " ".join(f"--{kind}-listen 127.0.0.1:{port + offset}" for offset, kind in enumerate(LISTENERS))
    mint = f"token mint --audience {LEDGER} --scope ledger:read --bearer --endpoint 127.0.0.1:{port}"
    with cluster.start(f"pool serve --secret pool.secret --dir replica {listen} --log error") as replica:
        try:
            until("the replica minted", lambda: bool(cluster.run(*mint.split(), by="billing", refused=True)))
        finally:
            replica.terminate()


def prove(cluster: Cluster) -> None:
    token = cluster.record("token", "inspect", "token-bound")["claims"]["jti"]
    cluster.run("prove", token, "--out", "mint.tlog-proof")
    (cluster.home / "chancery.keys").write_text(cluster.run("checkpoint", "keys"))


def second_person(cluster: Cluster) -> None:
    """Enables two-person approval, so that later sensitive changes stay pending."""
    cluster.type(f"settings set --ttl 4m --hold-idle-days 90 --second-person true --sensitive {PAY}")
    add = "operator add late --role admin --public-key gone/identity.pub --reason 'waits for another'"
    cluster.run(*shlex.split(add), refused=True)


def judge(cluster: Cluster) -> dict[str, str | None]:
    """Records the reason for which each token is refused."""
    verify = ["--audience", LEDGER, "--certificate", "billing/identity.pem", "--output", "json"]
    judged = {}
    for token in sorted(path.name for path in cluster.home.glob("token-*")):
        judged[token] = json.loads(cluster.run("token", "verify", token, *verify, refused=True))["reason"]
    return judged


def without_time_left(command: str, answer: str) -> str:
    """Removes the field that shows the time until expiry, because it differs between runs."""
    remaining = "expires" if command == "held" else "ends_in"
    return re.sub(rf'\n *"{remaining}": "[^"]*",', "", answer)


def read(cluster: Cluster, readings: str) -> None:
    expected = cluster.home / "expected"
    expected.mkdir(exist_ok=True)
    for reading in readings.strip().splitlines():
        words = shlex.split(reading)
        if words[0] == "records":
            words += ["--data-dir", "cluster/node"]
        answer = cluster.run(*words, "--output", "json")
        if answer.strip() in ("", "[]"):
            print(f"missing: `chancery {reading}` shows nothing")
        (expected / f"{reading}.json").write_text(without_time_left(words[0], answer))


def play(home: Path, binary: Path, port: int) -> None:
    """Creates the cluster's files in `home`, and records the commands' output in `expected`."""
    cluster = Cluster(home, binary, port)
    try:
        with Provider(home, port + 3) as provider:
            principals(cluster)
            agents(cluster)
            instances(cluster)
            platforms(cluster, provider)
            tokens(cluster)
            tenants(cluster)
            pool(cluster, port + 5)
            during_suspensions(cluster, provider)
            gateways(cluster, port + 4)
            calls(cluster, port + 4)
            people(cluster, provider, port + 4)
            held_calls(cluster, port + 4)
            account(cluster, provider)
            prove(cluster)
            second_person(cluster)
            read(cluster, ONLINE_COMMANDS)
            judged = judge(cluster)
    finally:
        cluster.stop()
    read(cluster, OFFLINE_COMMANDS)
    print(f"tokens: {judged}")
    (home / "expected/tokens.json").write_text(json.dumps(judged, indent=2))
    (home / "provider.key").unlink()
