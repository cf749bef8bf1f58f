"""Changes the root CA, DNS and the nodes' addresses under running programs, and pauses services."""

import os
import shutil
import signal
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import nodes
from harness.cluster import chancery
from harness.processes import process_parents, run, serve, servers, until
from harness.web import Handler, Server
from programs import PYTHON, URLS, command, mint, register, response, start_service

CALLERS = [*(f"{language}-client" for language in URLS), "run", "run-with-secret"]
API = "http://web.test:8000/"
NUMBERS = [1, 2, 3]
PAUSE_SECONDS = 10


class Api(Handler):
    def respond(self) -> None:
        self.send(200, {})


def calls(caller: str) -> list[str]:
    lines = Path(f"{caller}.log").read_text().split("\n")[:-1]
    return [line.removeprefix("call:").strip() for line in lines if line.startswith("call:")]


def signal_tree(server: str, number: int) -> None:
    parents, tree = process_parents(), [servers[server].pid]
    for process in tree:
        os.kill(process, number)
        tree += [child for child, parent in parents.items() if parent == process]


def revoke() -> None:
    revoked = chancery("revoke victim --reason drill --until verifiers --at-most 30 --timeout 40s")
    assert "enforced" in revoked, revoked


class Changes(unittest.TestCase):
    def setUp(self) -> None:
        nodes.start_name_servers()
        for number in NUMBERS:
            nodes.add_node(number)
        register()
        chancery("gateway init gateway")
        chancery("gateway add gateway --public-key gateway/identity.pub --address gateway.corp.test:7443")
        listen = "--listen 127.0.0.1:7443 --health-listen 127.0.0.1:7444"
        serve("gateway", f"chancery gateway run gateway {listen} --allow-network 127.0.0.1/32", 7443)
        Server(Api, 8000, has_tls=False)
        chancery("connection add api --host http://web.test:8000 --no-secret")
        chancery("agent register coder --owner payments --grant 'connection:api GET / ttl=30s'")
        serve("run", f"chancery agent run coder -- {PYTHON} caller {API}", "call:")
        chancery("agent secret coder --out coder.secret")
        run_with_secret = f"chancery agent run coder --secret coder.secret -- {PYTHON} caller {API}"
        serve("run-with-secret", f"env -u CHANCERY_PROFILE {run_with_secret}", "call:")
        serve("exporter", "chancery export out --format jsonl --interval 1s", "")
        for language, url in URLS.items():
            start_service(language)
            token = mint(url)
            until(f"{language} served", lambda: response(url, token).startswith("200"))  # noqa: B023
            serve(f"{language}-client", command(language, "client", "billing", url), "call:")
        self.revoked: list[tuple[str, str]] = []
        self.began = time.monotonic()

    def check(self, step: str) -> None:
        """Checks that all programs still work, no call has failed, and revoked tokens are refused."""
        tokens = dict(zip(URLS.values(), ThreadPoolExecutor(4).map(mint, URLS.values()), strict=True))
        for url, token in tokens.items():
            assert (answer := response(url, token)).startswith("200"), f"{step}: {url}: {answer}"
        revoke()
        self.revoked += tokens.items()
        for url, token in self.revoked:
            assert (answer := response(url, token)).startswith("401"), f"{step}: {url}: {answer}"
        before = {caller: len(calls(caller)) for caller in CALLERS}
        until("all called again", lambda: all(len(calls(it)) > count for it, count in before.items()))
        failed = {caller: {it for it in calls(caller) if it != "200"} for caller in CALLERS}
        assert not any(failed.values()), f"{step}: {failed}"
        print(f"{time.monotonic() - self.began:4.0f} s  {step}: {sum(before.values())} calls, none failed")

    def replace_root(self) -> None:
        for step in ["root replace", "node renew --all", "root switch", "root retire"]:
            chancery(f"{step} --ca chancery-ca")
            for profile in ["gateway", "ledger", "billing", "victim"]:
                shutil.copy("chancery-profile/root.pem", profile)
            chancery("agent secret coder --out new.secret && mv new.secret coder.secret")
            self.check(step)

    def pause(self, language: str) -> None:
        """Freezes a service, revokes a token, and checks that the resumed service refuses it.

        The service must still accept a new token.
        """
        url, service = URLS[language], f"{language}-service"
        old = mint(url)
        assert response(url, old).startswith("200")
        signal_tree(service, signal.SIGSTOP)
        end = time.monotonic() + PAUSE_SECONDS
        revoke()
        waking = ThreadPoolExecutor(2).map(response, [url, url], [old, mint(url)])
        time.sleep(max(end - time.monotonic(), 0.5))
        signal_tree(service, signal.SIGCONT)
        assert [it[:3] for it in waking] == ["401", "200"], language

    def test_no_call_fails_and_no_revoked_token_is_accepted(self) -> None:
        self.replace_root()
        nodes.use_name_servers(nodes.SILENT, nodes.WORKING)
        for number in NUMBERS:
            nodes.move_node(number)
            self.check(f"n{number} moved, with a silent name server")
        report = chancery("doctor", check=False)
        assert "DNS is slow on this machine" in report and "DNS is slow on the node" in report, report
        assert "unreachable" not in report, report
        for number in NUMBERS:
            nodes.restart_node(number)
            self.check(f"n{number} restarted")
        nodes.use_name_servers(nodes.WORKING)
        for language in URLS:
            self.pause(language)
            self.check(f"the {language} service was paused")
        chancery("owner add last --reason end-of-the-drill")
        until("the exporter had caught up", lambda: run("grep -rl end-of-the-drill out/audit", check=False))
        assert all(server.poll() is None for server in servers.values())
