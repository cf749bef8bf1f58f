"""People's runs, suspensions, budgets and logins across a rolling upgrade from release 0.10.1."""

import json
import os
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from deployment import Api, Run, add_gateway, await_ready, pending, start_gateway
from harness import SECRET
from harness.certificates import create_certificates
from harness.cluster import BEARER, chancery
from harness.models import Json
from harness.processes import TIMEOUT, eventually, run, serve, servers, until
from provider import CLIENT_ID, HOST, Provider

RELEASED, NEW = "chancery-released", "chancery"
HOSTS = ["api.test", "metered.test"]
# The directories and ports of the nodes that `dev` creates.
API_PORTS = {"node": 7411, "dev-node-2": 7421, "dev-node-3": 7431}
GRANTS = (
    "--grant 'connection:api GET /' --grant 'connection:api POST / approval=required' "
    "--grant 'connection:metered GET /'"
)
# For the person Cat: the calls that she made before the upgrade, her own limit, and the default limit per
# person.
SPENT, PERSONAL_LIMIT, DEFAULT_LIMIT = 2, 4, 5
GRACE_SECONDS = 12
OK, EXHAUSTED = "200", "429 BUDGET_EXHAUSTED"
api: Api
provider: Provider
ann: Shell
upgraded_at: float


class Shell(Run):
    """A person's run of the agent `coder`."""

    def __init__(self, binary: str, person: str, options: str = "") -> None:
        profile = Path(person).resolve()
        super().__init__(f"{binary} agent run coder --profile {profile} {options} -- sh", "project")

    def call(self, url: str = "https://api.test/", method: str = "GET") -> str:
        """Makes a call. Returns the HTTP status, followed by the reason code if the call was refused."""
        return self.ask(
            f"curl -so /dev/null -w '%{{http_code}} %header{{chancery-reason}}\\n' -X {method} {url}"
        )

    def spend(self, calls: int) -> list[str]:
        return [self.call("https://metered.test/") for _ in range(calls)]


def try_login(binary: str, profile: str, subject: str) -> tuple[bool, str]:
    endpoints = " ".join(f"--endpoint 127.0.0.1:{port}" for port in API_PORTS.values())
    options = f"--profile {profile} --root cluster/profile/root.pem {endpoints} --output json"
    return provider.log_in(f"{binary} login --person --paste {options}", subject)


def log_in(binary: str, person: str) -> None:
    succeeded, output = try_login(binary, person, f"id-{person}")
    assert succeeded, output


def stop(server: str) -> None:
    servers[server].terminate()
    assert servers[server].wait(TIMEOUT) == 0, f"{server} did not stop cleanly"


def start_node(binary: str, name: str) -> None:
    serve(name, f"{binary} serve --config cluster/{name}/node.toml", API_PORTS[name])


def await_node(name: str) -> None:
    await_ready(name, API_PORTS[name] + 2)


def start_release() -> None:
    """Starts a three-node cluster and a gateway with the old release.

    `dev` only creates the cluster. Each node then runs as its own process.
    """
    serve("cluster", f"{RELEASED} dev cluster --nodes 3 --no-gateway", "Ctrl-C")
    stop("cluster")
    os.environ["CHANCERY_PROFILE"] = str(Path("cluster/profile").resolve())
    for name in API_PORTS:
        start_node(RELEASED, name)
    for name in API_PORTS:
        await_node(name)
    add_gateway(RELEASED, list(API_PORTS.values()))
    start_gateway(RELEASED, api, HOSTS)


def add_people() -> None:
    for name in "api", "metered":
        run(f"{RELEASED} connection add {name} --host {name}.test {BEARER}", SECRET)
    for command in [
        f"settings set --person-grace-s {GRACE_SECONDS}",
        "owner add team",
        f"agent register coder --owner team --people-only {GRANTS}",
        f"grant-set put staff {GRANTS}",
        f"platform people company --issuer {provider.issuer} --audience {CLIENT_ID} --roots ca.pem "
        "--people 'people/{preferred_username} groups=staff grant-set=staff agent=coder'",
        f"budget set --each-person metered {DEFAULT_LIMIT} calls/month",
        f"budget set --person cat metered {PERSONAL_LIMIT} calls/month",
    ]:
        run(f"{RELEASED} {command}")
    for person in "ann", "bob", "cat":
        log_in(RELEASED, person)
    run(f"{RELEASED} suspend person bob --reason left")
    cat = Shell(RELEASED, "cat")
    assert cat.spend(SPENT) == [OK] * SPENT
    cat.close()
    until("Cat's calls were counted", lambda: budget_of_cat(RELEASED)["spent"] == SPENT)


def budget_of_cat(binary: str = NEW) -> Json:
    (budget,) = json.loads(run(f"{binary} budget list --person cat --output json"))
    return dict(budget)


def upgrade_nodes_while_ann_calls() -> None:
    is_done = threading.Event()

    def keep_calling() -> set[str]:
        answers = set()
        while not is_done.wait(0.2):
            answers.add(ann.call())
        return answers

    with ThreadPoolExecutor() as pool:
        answers = pool.submit(keep_calling)
        try:
            for name in API_PORTS:
                stop(name)
                start_node(NEW, name)
                await_node(name)
        finally:
            is_done.set()
        assert answers.result() == {OK}, answers.result()


def setUpModule() -> None:
    global api, provider, ann, upgraded_at
    create_certificates([*HOSTS, HOST])
    Path("project").mkdir()
    api, provider = Api(), Provider({f"id-{name}": name for name in ("ann", "bob", "cat", "dan", "eve")})
    start_release()
    add_people()
    ann = Shell(RELEASED, "ann")
    unittest.addModuleCleanup(ann.close)
    assert ann.call() == OK

    upgrade_nodes_while_ann_calls()
    stop("gateway")
    start_gateway(NEW, api, HOSTS)
    chancery("cluster upgrade --until nodes")
    upgraded_at = time.monotonic()


class People(unittest.TestCase):
    def start(self, binary: str, person: str, options: str = "") -> Shell:
        shell = Shell(binary, person, options)
        self.addCleanup(shell.close)
        return shell

    def rename(self, person: str, user_name: str) -> None:
        provider.user_names[f"id-{person}"] = user_name
        self.addCleanup(provider.user_names.update, {f"id-{person}": person})

    def assert_ann_outlives_the_grace_period(self, since: float) -> None:
        def has_outlived() -> bool:
            is_over = time.monotonic() > since + GRACE_SECONDS + 1
            self.assertEqual(ann.call(), OK)
            return is_over and sum(at > since for at in provider.issued["id-ann"]) >= 3

        until("Ann's run had presented three ID tokens", has_outlived)
        self.assertIn('people/ann"', chancery("agent instances --person ann --output json"))

    def hold(self, shell: Shell, path: str) -> int:
        self.assertEqual(shell.call(f"https://api.test{path}", "POST"), "403 CALL_NEEDS_APPROVAL")
        return int(next(call["number"] for call in pending() if path in call["operation"]))

    def assert_bob_is_refused(self, binary: str) -> None:
        """Asserts that Bob cannot start a run, either with his earlier login or with a new one."""
        start = f"{binary} agent run coder --output json --profile"
        self.assertIn("SUSPENDED", run(f"{start} bob -- true", check=False))
        profile = f"bob-{binary}-{provider.user_names['id-bob']}"
        succeeded, output = try_login(binary, profile, "id-bob")
        self.assertIn("SUSPENDED", run(f"{start} {profile} -- true", check=False) if succeeded else output)

    def test_the_run_started_by_the_old_release_outlives_its_id_tokens(self) -> None:
        self.assert_ann_outlives_the_grace_period(since=upgraded_at)

    def test_the_old_releases_cli_logs_in_and_starts_a_run(self) -> None:
        log_in(RELEASED, "dan")
        self.assertEqual(self.start(RELEASED, "dan").call(), OK)

    def test_a_suspended_person_stays_refused_after_a_rename_until_resumed(self) -> None:
        # Try Bob's new user name first, to show that the data written by the old release is enough to refuse
        # him. A login as `bob` could hide a bug, by letting the upgraded cluster link his account to the
        # suspension.
        for user_name in "robert", "bob":
            self.rename("bob", user_name)
            for binary in RELEASED, NEW:
                with self.subTest(user_name=user_name, binary=binary):
                    self.assert_bob_is_refused(binary)
        self.rename("bob", "robert")
        chancery("resume person bob --reason returned")
        log_in(NEW, "bob")
        self.assertEqual(self.start(NEW, "bob").call(), OK)

    def test_a_persons_spending_and_budget_limit_survive_the_upgrade(self) -> None:
        budget = budget_of_cat()
        self.assertEqual((budget["spent"], budget["limit"]), (SPENT, PERSONAL_LIMIT))
        cat, left = self.start(NEW, "cat"), PERSONAL_LIMIT - SPENT
        self.assertEqual(cat.spend(left + 1), [OK] * left + [EXHAUSTED])

        chancery("budget remove --person cat metered calls/month --until gateways")
        left = DEFAULT_LIMIT - PERSONAL_LIMIT
        self.assertEqual(cat.spend(left + 1), [OK] * left + [EXHAUSTED])
        self.assertTrue(eventually(lambda: budget_of_cat()["spent"] == DEFAULT_LIMIT), budget_of_cat())

    def test_a_person_with_an_unisolated_run_cannot_approve_calls_from_any_login(self) -> None:
        log_in(NEW, "eve")
        chancery(f"held approve {self.hold(self.start(NEW, 'eve', '--isolate'), '/eve')} --profile eve")

        isolated = self.start(NEW, "ann", "--isolate")
        numbers = {"unisolated": self.hold(ann, "/first"), "isolated": self.hold(isolated, "/second")}
        for login in "earlier", "next":
            if login == "next":
                log_in(NEW, "ann")
            for kind, number in numbers.items():
                with self.subTest(login=login, run=kind):
                    output = chancery(f"held approve {number} --profile ann --output json", check=False)
                    self.assertRegex(output, "LOGIN_EXPOSED|RUN_NOT_ISOLATED")
                    self.assertIn(number, [call["number"] for call in pending()])

    def test_user_name_change_at_the_provider_keeps_the_persons_run_and_chancery_name(self) -> None:
        self.rename("ann", "ann.smith")
        provider.user_names["id-newcomer"] = "ann"
        with self.subTest("the run continues"):
            self.assert_ann_outlives_the_grace_period(since=time.monotonic())
        with self.subTest("a new login has the same name"):
            log_in(NEW, "ann")
            self.assertRegex(chancery("whoami --profile ann"), r"people/ann(?!\.smith)")
        for binary in RELEASED, NEW:
            with self.subTest("another account cannot take the name", binary=binary):
                succeeded, output = try_login(binary, f"newcomer-{binary}", "id-newcomer")
                self.assertFalse(succeeded, output)
                self.assertIn("PERSON_NAME_TAKEN", output)
