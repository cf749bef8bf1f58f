"""Real SDKs and tracers retry a call that was approved after the gateway had stopped waiting."""

import os
import sys
import unittest
from pathlib import Path

from deployment import Api, Run, add_gateway, pending, start_gateway
from harness import SECRET
from harness.certificates import create_certificates
from harness.cluster import BEARER, chancery, start_cluster
from harness.web import Handler, Server

HERE = Path(__file__).parent
PYTHON = f"{sys.executable} {HERE}/programs.py"
HOSTS = ["api.stripe.com", "api.test", "graph.microsoft.com"]
GRAPH = "--host graph.microsoft.com"
api: Api


class Collector(Handler):
    """Discards what the tracers export."""

    def respond(self) -> None:
        self.read_body()
        self.send_json({})


def setUpModule() -> None:
    global api
    create_certificates(HOSTS)
    api = Api()
    collector = f"127.0.0.1:{Server(Collector, has_tls=False).server_port}"
    os.environ.update(DD_TRACE_AGENT_URL=f"http://{collector}", SENTRY_DSN=f"http://madeup@{collector}/1")
    start_cluster("--no-gateway")
    add_gateway()
    start_gateway(api, HOSTS)
    chancery("operator key anna")
    chancery("operator add anna --role responder --public-key anna/identity.pub")


def previews() -> str:
    return "".join(chancery(f"held show {call['number']}") for call in pending())


class Retries(unittest.TestCase):
    def connect(self, name: str, options: str = "--host api.test") -> None:
        """Adds a connection, and an agent of the same name whose calls need approval."""
        chancery(f"connection add {name} {options} {BEARER} --key-variable API_KEY", SECRET)
        chancery(f"allow {name} 'connection:{name} POST / approval=required'")
        api.paths.clear()

    def start(self, agent: str, program: str) -> Run:
        client = Run(f"chancery agent run {agent} -- {program}")
        self.addCleanup(client.close)
        return client

    def hold(self, client: Run) -> tuple[int, str]:
        """Makes a call, and asserts that it opens exactly one request for approval.

        Returns that request's number, and the error that the client received.
        """
        before = {call["number"] for call in pending()}
        error = client.ask()
        opened = {call["number"] for call in pending()} - before
        self.assertEqual(len(opened), 1, error)
        number = opened.pop()
        self.assertIn(f"chancery held show {number}", error)
        self.assertEqual(api.paths, [])
        return number, error

    def assert_late_approval_works(self, client: Run, path: str = "/refunds") -> None:
        number, _ = self.hold(client)
        chancery(f"held approve {number} --profile anna")
        self.assertEqual(client.ask(), "sent", previews())
        self.assertIn(f"request {number} was approved once", client.ask())
        self.assertEqual(api.paths, [path])

    def test_a_late_approval_works_with_microsoft_graph_for_python(self) -> None:
        self.connect("graph-python", GRAPH)
        self.assert_late_approval_works(self.start("graph-python", f"{PYTHON} graph"), "/v1.0/me/sendMail")

    def test_a_late_approval_works_with_microsoft_graph_for_javascript(self) -> None:
        self.connect("graph-js", GRAPH)
        self.assert_late_approval_works(self.start("graph-js", f"node {HERE}/graph.mjs"), "/v1.0/me/sendMail")

    def test_a_late_approval_works_with_stripe(self) -> None:
        self.connect("stripe", "--host api.stripe.com")
        self.assert_late_approval_works(self.start("stripe", f"{PYTHON} stripe"), "/v1/refunds")

    def test_a_late_approval_works_with_opentelemetry(self) -> None:
        self.connect("opentelemetry")
        self.assert_late_approval_works(self.start("opentelemetry", f"{PYTHON} opentelemetry"))

    def test_a_late_approval_works_with_datadog(self) -> None:
        self.connect("datadog")
        self.assert_late_approval_works(self.start("datadog", f"{PYTHON} datadog"))

    def test_a_late_approval_works_with_sentry(self) -> None:
        self.connect("sentry")
        self.assert_late_approval_works(self.start("sentry", f"{PYTHON} sentry"))

    def test_a_header_that_changes_on_retry_is_reported_and_a_route_file_can_exempt_it(self) -> None:
        self.connect("custom")
        client = self.start("custom", f"{PYTHON} unknown_header")
        first, error = self.hold(client)
        self.assertNotIn("x-attempt-id", error)
        chancery(f"held approve {first} --profile anna")

        second, error = self.hold(client)
        self.assertIn("x-attempt-id", error)
        # `held show` must point out the changed header. It also lists every header as `name: value`, so look
        # for the name without its value.
        self.assertRegex(chancery(f"held show {second}"), r"x-attempt-id(?!: [0-9a-f-]{36})")

        Path("routes.toml").write_text('varying-headers = ["x-attempt-id"]\n')
        chancery("connection routes custom --file routes.toml --until gateways")
        self.assert_late_approval_works(client)
