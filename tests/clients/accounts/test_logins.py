"""People's logins and runs at six identity providers. The tests mostly wait, so they run concurrently."""

import subprocess
import time
import unittest
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from urllib.request import urlopen

import hosted
import issuers
from deployment import browse, name_hosts, spawn, start_chancery
from harness.cluster import BEARER, chancery
from harness.processes import until
from hosted import Reply, Request
from issuers import CLIENT, Issuer, Login, Mock
from keycloak import start_keycloak

GRACE = 15
# The run polls the cluster, and a gateway allows for clocks that differ.
MARGIN = 5
API = "https://mcp.test/"
ONLINE = "--no-offline-access"
WARNING = "unless you run `chancery login`"
HOSTS = [
    *["mcp.test", "sso.test", "web.test", "dex.example.com", "id.example.com", "accounts.google.com"],
    *["acme.okta.com", "acme.us.auth0.com", "mfa.us.auth0.com", "older.us.auth0.com"],
    *["login.microsoftonline.com", "login.microsoftonline.us", "sts.windows.net"],
]
providers: dict[str, Issuer] = {}
# The number and time of each call that the API has served, by run.
served: dict[str, list[tuple[int, float]]] = defaultdict(list)


def route(request: Request) -> Reply:
    if request.url.startswith(API):
        name, number = request.url.removeprefix(API).split("/")
        served[name].append((int(number), time.monotonic()))
        return Reply(200)
    return next(it for it in [*providers.values()] if request.url.startswith(it.url))(request)


def setUpModule() -> None:
    name_hosts(HOSTS)
    hosted.listen(route)
    start_chancery(nodes=1, gateways=1)
    chancery(f"connection add mcp --host mcp.test {BEARER} --secret-file -", "made-up-secret-0123")
    chancery("owner add team")
    chancery("agent register coder --owner team --people-only --grant 'connection:mcp GET /'")
    chancery("grant-set put staff --grant 'connection:mcp GET /'")
    chancery(f"settings set --person-grace-s {GRACE}")


@cache
def need_keycloak() -> None:
    start_keycloak(users=["keycloak-ann", "keycloak-bob", "shared-ann"])


def trust(name: str, issuer: Issuer) -> None:
    providers[name] = issuer
    rule = f"people/{name}/{{preferred_username}} {issuer.membership} grant-set=staff agent=coder"
    client = f"--issuer {issuer.url} --audience {CLIENT} --roots ca.pem"
    chancery(f"platform people {name} {client} --people '{rule}'")


class Machine:
    """A person's profile and browser."""

    def __init__(self, provider: str, name: str, person: str = "ann") -> None:
        self.provider, self.issuer = provider, providers[provider]
        self.profile, self.user = f"{provider}-{name}", f"{provider}-{person}"
        self.logins: list[Login] = []

    def log_in(self, options: str = "", succeeds: bool = True) -> str:
        if self.issuer.secret:
            secret = Path(f"{self.profile}.secret")
            secret.touch(0o600)
            secret.write_text(self.issuer.secret)
            options += f" --client-secret-file {secret}"
        cluster = f"--profile {self.profile} --endpoint 127.0.0.1:7411 --root cluster/profile/root.pem"
        earlier, said = len(self.issuer.logins), ""
        command = spawn(f"login {self.provider} {cluster} {options}", subprocess.STDOUT)
        for line in command.stdout or []:
            said += line
            if "code_challenge=" in line:
                urlopen(browse(line.strip(), self.user, f"{self.profile}.cookies")).close()
        self.logins += self.issuer.logins[earlier:]
        assert (command.wait() == 0) == succeeds, said
        assert not (succeeds and "does not renew" in said), said
        return said

    def log_out(self) -> None:
        chancery(f"logout --profile {self.profile}")
        assert not Path(self.profile, "person.json").exists()
        if self.issuer.has_revocation:
            assert not any(map(self.issuer.is_valid, self.logins)), "a token is valid after `logout`"


class Run:
    """A run that makes two calls a second, and numbers them so that a gap shows a failed call."""

    def __init__(self, machine: Machine, suffix: str = "") -> None:
        self.name = machine.profile + suffix
        self.calls, self.log = served[self.name], Path(f"{self.name}.txt")
        program = ["curl", "-s", "--rate", "2/s", f"{API}{self.name}/[1-9999]"]
        command = ["chancery", "agent", "run", "coder", "--profile", machine.profile, "--", *program]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=log)
        self.await_access()

    def expect(self, what: str, condition: Callable[[], object], seconds: float = 2 * GRACE) -> None:
        deadline = time.monotonic() + seconds
        until(what, lambda: condition() or self.has_exited() or time.monotonic() > deadline)
        assert condition(), f"expected that {self.name} {what}. It said:\n{self.log.read_text()}"

    def has_exited(self) -> bool:
        return self.process.poll() is not None

    def last_call(self) -> float:
        return self.calls[-1][1] if self.calls else 0

    def await_access(self) -> None:
        now = time.monotonic()
        self.expect("has access", lambda: self.last_call() > now)
        del self.calls[:-1]

    def await_note(self, text: str) -> None:
        self.expect(f"says `{text}`", lambda: text in self.log.read_text())

    def await_no_access(self) -> None:
        self.expect("loses its access", lambda: time.monotonic() > self.last_call() + 3)

    def assert_continues(self, since: float) -> None:
        """Asserts that the run keeps its access, and that no call has failed since `await_access`.

        It first waits for a call more than one grace period after `since`. Such a call can succeed only with
        an ID token that was issued after `since`.
        """
        self.expect("continues", lambda: self.last_call() > since + GRACE + 1)
        numbers = [number for number, _ in self.calls]
        self.expect("has no failed call", lambda: numbers[-1] - numbers[0] == len(numbers) - 1, 0)

    def assert_ends(self, since: float) -> None:
        self.expect("exits", self.has_exited, since + GRACE + MARGIN - time.monotonic())
        assert self.last_call() <= since + GRACE + MARGIN
        assert self.process.returncode == 3, self.log.read_text()
        # The message for a refused call also mentions `chancery login`, so check only the run's final
        # message.
        _, _, ending = self.log.read_text().rpartition("\nchancery: ")
        assert "chancery login" in ending and "a call was refused" not in ending, self.log.read_text()


class Case(unittest.TestCase):
    def start(self, machine: Machine, suffix: str = "") -> Run:
        run = Run(machine, suffix)
        self.addCleanup(run.process.terminate)
        return run

    def begin(self, name: str, issuer: Issuer, options: str = "") -> tuple[Machine, Run]:
        trust(name, issuer)
        laptop = Machine(name, "laptop")
        laptop.log_in(options)
        return laptop, self.start(laptop)

    def assert_continue(self, *runs: Run) -> None:
        since = time.monotonic()
        for run in runs:
            run.assert_continues(since)


class Providers(Case):
    def scenario(self, name: str, issuer: Issuer) -> None:
        began = time.monotonic()
        laptop, first = self.begin(name, issuer)
        desktop = Machine(name, "desktop")
        desktop.log_in()
        replaced_at, second = time.monotonic(), self.start(desktop)
        runs = [second] if issuer.keeps_one_login else [first, second]
        if issuer.keeps_one_login:
            with self.subTest("a login ends the other machine's run"):
                first.assert_ends(replaced_at)
        # The run must refresh its ID token three times. `chancery login` has already refreshed once, so wait
        # for a total of more than three.
        second.expect("outlives three ID tokens", lambda: desktop.logins[0].refreshes > 3)

        self.check_short_outage(issuer, runs)
        self.check_long_outage(name, runs)
        self.check_new_logins(desktop, runs)

        if issuer.keeps_one_login:
            laptop.log_out()
        else:
            self.check_logout(desktop, second, laptop, first)

        run, disabled_at = runs[0], time.monotonic()
        issuer.disable(laptop.user)
        if isinstance(issuer, issuers.Dex):
            # Dex gives the same error for a deleted user as for an outage, so the run loses access but keeps
            # retrying. Revoke the refresh token too, as an admin would, to make the run exit.
            run.await_no_access()
            issuer.end_logins(laptop.user)
        with self.subTest("the run of a disabled person exits"):
            run.assert_ends(time.monotonic() if isinstance(issuer, issuers.Dex) else disabled_at)
        last, now = run.last_call() - disabled_at, time.monotonic()
        print(f"\n{name}: last call {last:.1f} s, exit {now - disabled_at:.1f} s of {GRACE} s", end="; ")
        print(f"the scenario took {now - began:.0f} s")
        assert last <= GRACE + MARGIN

    def check_short_outage(self, issuer: Issuer, runs: list[Run]) -> None:
        issuer.is_down = True
        runs[0].await_note("Retrying")
        issuer.is_down = False
        self.assert_continue(*runs)

    def check_long_outage(self, name: str, runs: list[Run]) -> None:
        issuer, leaver = providers[name], Machine(name, "leaver", "bob")
        leaver.log_in()
        leaving = self.start(leaver)
        issuer.is_down = True
        issuer.disable(leaver.user)
        if isinstance(issuer, issuers.Dex):
            issuer.end_logins(leaver.user)
        for run in [*runs, leaving]:
            run.await_no_access()
        issuer.is_down, recovered_at = False, time.monotonic()
        for run in runs:
            run.await_access()
        with self.subTest("a person who was disabled during an outage"):
            leaving.assert_ends(recovered_at)
        assert leaving.last_call() < recovered_at

    def check_new_logins(self, machine: Machine, runs: list[Run]) -> None:
        issuer = machine.issuer
        for browser in "the same browser session", "a new browser session":
            machine.log_in()
            old, new = machine.logins[-2:]
            with self.subTest(f"the replaced token is revoked after a login in {browser}"):
                assert not (issuer.can_revoke(old, new) and issuer.is_valid(old))
            Path(f"{machine.profile}.cookies").unlink(missing_ok=True)
        self.assert_continue(*runs)

    def check_logout(self, machine: Machine, run: Run, other: Machine, other_run: Run) -> None:
        since = time.monotonic()
        with self.subTest("logout"):
            machine.log_out()
        if machine.issuer.revokes_grant:
            other_run.await_note(WARNING)
            other.log_in()
        run.assert_ends(since)
        other_run.assert_continues(since)

    def test_runs_survive_outages_and_exit_when_the_account_is_disabled_at_keycloak(self) -> None:
        need_keycloak()
        self.scenario("keycloak", issuers.Keycloak("https://sso.test/realms/acme"))

    def test_runs_survive_outages_and_exit_when_the_account_is_disabled_at_dex(self) -> None:
        self.scenario("dex", issuers.Dex("https://dex.example.com"))

    def test_runs_survive_outages_and_exit_when_the_account_is_disabled_at_entra(self) -> None:
        self.scenario("entra", issuers.Entra("https://login.microsoftonline.com/acme/v2.0"))

    def test_runs_survive_outages_and_exit_when_the_account_is_disabled_at_okta(self) -> None:
        self.scenario("okta", issuers.Okta("https://acme.okta.com"))

    def test_runs_survive_outages_and_exit_when_the_account_is_disabled_at_auth0(self) -> None:
        self.scenario("auth0", issuers.Auth0("https://acme.us.auth0.com/"))

    def test_runs_survive_outages_and_exit_when_the_account_is_disabled_at_google(self) -> None:
        self.scenario("google", issuers.Google("https://accounts.google.com"))


class Habits(Case):
    def test_a_run_survives_a_second_login_in_the_same_keycloak_session(self) -> None:
        # Both logins must share one Keycloak browser session. Keycloak keeps that session after a login only
        # if the login does not request offline access, so pass `ONLINE`.
        need_keycloak()
        laptop, run = self.begin("shared", issuers.Keycloak("https://web.test/realms/acme"), ONLINE)
        laptop.log_in(ONLINE)
        old, new = laptop.logins
        assert old.sid == new.sid
        self.assert_continue(run)
        assert laptop.issuer.is_valid(new)
        laptop.log_out()

    def test_a_run_continues_after_a_new_login_when_auth0_demands_a_second_factor(self) -> None:
        issuer = issuers.Auth0("https://mfa.us.auth0.com/")
        laptop, run = self.begin("mfa", issuer)
        issuer.refusals[laptop.user] = issuer.needs_mfa
        run.await_note(WARNING)
        laptop.log_in()
        self.assert_continue(run)

    def check_grant_revocation(self, name: str, url: str) -> None:
        laptop, run = self.begin(name, issuers.OlderAuth0(url))
        laptop.log_in()
        count = len(laptop.logins)
        laptop.log_in()
        assert len(laptop.logins) == count + 1, "`login` did not remember what a revocation does"
        self.assert_continue(run)
        laptop.log_out()

    def test_a_run_survives_a_new_login_if_an_unknown_provider_revokes_whole_grants(self) -> None:
        self.check_grant_revocation("unknown", "https://id.example.com/unknown/")

    def test_a_run_survives_a_new_login_if_an_older_auth0_tenant_revokes_whole_grants(self) -> None:
        self.check_grant_revocation("older", "https://older.us.auth0.com/")

    def test_backdated_tokens_are_accepted_from_entra_v1_and_us_government_issuers(self) -> None:
        urls = {"v1": "https://sts.windows.net/acme/", "us": "https://login.microsoftonline.us/acme/v2.0"}
        for name, url in urls.items():
            with self.subTest(url):
                self.begin(name, issuers.Entra(url))


class ReportedElsewhere(Case):
    """Failures that the users of similar products have reported."""

    def test_a_run_survives_a_new_signing_key(self) -> None:
        # A similar product's failure after a key rotation: hashicorp/vault-plugin-auth-jwt#181.
        issuer = Mock("https://id.example.com/keys")
        laptop, run = self.begin("keys", issuer)
        # Wait before rotating the key, because a node fetches the provider's keys at most every ten seconds.
        run.expect("has refreshed twice", lambda: laptop.logins[0].refreshes > 2)
        issuer.rotate_key()
        self.assert_continue(run)

    def test_runs_that_share_a_profile_never_reuse_a_refresh_token(self) -> None:
        # A similar product's failure with concurrent refreshes: oauth2-proxy/oauth2-proxy#1992.
        laptop, run = self.begin("race", Mock("https://id.example.com/race"))
        self.assert_continue(run, self.start(laptop, "-2"), self.start(laptop, "-3"))
        assert laptop.issuer.is_valid(laptop.logins[0])

    def test_a_run_continues_after_a_new_login_with_the_changed_client_secret(self) -> None:
        # A similar product's failure after a change of the client secret: argoproj/argo-cd#12815.
        issuer = Mock("https://id.example.com/secret")
        issuer.secret = "the-first-secret"
        laptop, run = self.begin("secret", issuer)
        issuer.secret = "the-second-secret"
        run.await_note("invalid_client")
        laptop.log_in()
        self.assert_continue(run)
        laptop.log_out()

    def test_a_run_continues_if_the_provider_refuses_the_scope_parameter_in_a_refresh(self) -> None:
        _, run = self.begin("scope", issuers.RefusesScope("https://id.example.com/scope"))
        self.assert_continue(run)

    def test_login_fails_if_a_refreshed_token_lacks_the_groups(self) -> None:
        trust("groups", issuers.DropsGroups("https://id.example.com/groups"))
        assert "groups" in Machine("groups", "laptop").log_in(succeeds=False).partition("chancery: ")[2]


def cases(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for it in suite:
        yield from cases(it) if isinstance(it, unittest.TestSuite) else [it]


class Concurrent(unittest.TestSuite):
    def run(self, result: unittest.TestResult, debug: bool = False) -> unittest.TestResult:
        setUpModule()
        tests = list(cases(self))
        # Start Keycloak before any test, because its startup would take CPU time from tests that have
        # deadlines.
        if any("keycloak" in it.id() for it in tests):
            need_keycloak()
        with ThreadPoolExecutor(len(tests) or 1) as pool:
            list(pool.map(lambda it: it.run(result), tests))
        return result


def load_tests(_loader: object, tests: unittest.TestSuite, _pattern: object) -> unittest.TestSuite:
    return Concurrent(tests)
