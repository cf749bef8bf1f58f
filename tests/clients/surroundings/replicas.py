"""Connects thousands of one service's verifiers to one node.

If the service exceeds its connection quota at the node, its verifiers must report that as the cause.
"""

import shlex
import socket
import ssl
import subprocess
import time
import unittest
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import nodes
from harness.cluster import chancery
from harness.processes import run, until
from programs import URLS, command, mint, register, response, start_service

URL = URLS["rust"]
# The number of verifiers in each process.
REPLICAS = 500


def set_share(percent: int) -> None:
    def edit(configuration: str) -> str:
        others = [line for line in configuration.splitlines() if not line.startswith("service_share")]
        return "\n".join([f"service_share_percent = {percent}", *others])

    nodes.restart_node(1, edit)


def logs_the_quota(language: str, token: str) -> bool:
    assert response(URLS[language], token).startswith("503")
    log = Path(f"{language}-service.log").read_text()
    return "used up its quota at the cluster (TOO_MANY_CONNECTIONS)" in log


class Replicas(unittest.TestCase):
    def test_a_suspension_reaches_2000_verifiers_and_verifiers_over_the_quota_report_why(self) -> None:
        nodes.start_name_servers()
        nodes.add_node(1)
        register()
        pipes = []
        stack = self.enterContext(ExitStack())
        for language in ["rust", "go", "rust", "go"]:
            arguments = shlex.split(command(language, "replicas", "ledger", URL))
            with Path(f"{language}-replicas.log").open("a") as log:
                process = subprocess.Popen(
                    arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, bufsize=1
                )
            stack.callback(process.kill)
            assert process.stdin and process.stdout and process.stdout.readline() == "ready\n"
            pipes.append((process.stdin, process.stdout))

        def verdicts(token: str) -> set[str]:
            for requests, _ in pipes:
                print(token, file=requests)
            return {answers.readline().strip() for _, answers in pipes}

        token = mint(URL)
        assert verdicts(token) == {f"{REPLICAS} 0"}
        assert "quota" not in chancery("doctor", check=False)
        began = time.monotonic()
        assert "enforced" in chancery("stop victim --until verifiers")
        print(f"a suspension was enforced at 2,000 verifiers in {time.monotonic() - began:.2f} s")
        assert verdicts(token) == {f"0 {REPLICAS}"}
        chancery("resume victim --reason drill")

        stack.close()
        set_share(1)
        said = run(command("rust", "replicas", "ledger", URL), check=False)
        assert "TOO_MANY_CONNECTIONS" in said and "service_share_percent" in said, said
        tls = ssl.create_default_context(cafile="ledger/root.pem")
        tls.load_cert_chain("ledger/identity.pem", "ledger/identity.key")
        tls.set_alpn_protocols(["h2"])
        for _ in range(256):
            connection = socket.create_connection(("n1.corp.test", 7411))
            stack.enter_context(tls.wrap_socket(connection, server_hostname="n1.corp.test"))
        until("doctor warned", lambda: "service:ledger" in chancery("doctor", check=False))
        said = run(command("go", "service", "ledger", URLS["go"]), check=False)
        assert "TOO_MANY_CONNECTIONS" in said and "service_share_percent" in said, said
        for language in ["python", "typescript"]:
            start_service(language)
            url, token = URLS[language], mint(URLS[language])
            until(f"{language} named the quota", partial(logs_the_quota, language, token))
        stack.close()
        until("the service recovered", lambda: response(url, token).startswith("200"))
