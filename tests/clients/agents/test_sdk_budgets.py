"""The OpenAI and Anthropic SDKs under a money budget. namespace.sh starts this."""

import subprocess
import unittest
from pathlib import Path

from harness.cluster import chancery
from harness.home import TOOLS
from harness.processes import TIMEOUT, eventually, until
from provider import TOKENS_PER_SECOND, Provider, spent, start_provider

CLIENT = [str(TOOLS / "sdks/bin/python"), str(Path(__file__).parent / "programs/sdk_client.py")]
# Each API, and what 1,000 tokens of its model's output cost.
APIS = {"chat": 0.01, "responses": 0.01, "websocket": 0.01, "messages": 0.02}
STOPPED = "the answer was stopped, because the budget of agent .* is exhausted"

provider: Provider


def setUpModule() -> None:
    global provider
    provider = start_provider()


class Sdks(unittest.TestCase):
    def start(self, dollars: float, *arguments: str) -> tuple[str, subprocess.Popen[str]]:
        """Runs the client as a new agent with this budget."""
        agent = "-".join(arguments)
        connection = "anthropic" if "messages" in arguments else "openai"
        chancery(f"allow {agent} 'connection:{connection} tool=@models(model~*)'")
        chancery(f"budget set {agent} {dollars:.4f} usd/month")
        pipe, command = subprocess.PIPE, ["chancery", "agent", "run", agent, "--", *CLIENT, *arguments]
        client = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        self.addCleanup(client.kill)
        return agent, client

    def cut(self, script: str, tokens: int) -> None:
        """Each API's answer is cut under a budget that pays for this many tokens."""
        provider.reset()
        limits = {api: price * tokens / 1000 for api, price in APIS.items()}
        runs = {api: self.start(limit, api, script) for api, limit in limits.items()}
        until("each model is called", lambda: len(provider.calls) == len(APIS))
        # This waits for the disconnections, while the clients of `padded` are not reading.
        provider.bill()
        for call in provider.calls:
            with self.subTest(call.word):
                (agent, client), limit = runs[call.word], limits[call.word]
                output = client.communicate(timeout=TIMEOUT)[0]
                # The gateway does not wait for a WebSocket that has no room for the error.
                is_dropped = agent == "websocket-padded" and "ConnectionClosedError" in output
                if not is_dropped:
                    self.assertRegex(output, f"^(openai|anthropic).*{STOPPED}")
                self.assertLessEqual(call.cost(), 1.1 * limit)
                self.assert_charged(agent, call.cost(), 0.8 * limit, 1.1 * limit)

    def assert_charged(self, agent: str, billed: float, least: float, most: float) -> None:
        eventually(lambda: spent(agent) >= least)
        charged = spent(agent)
        print(f"{agent}: billed ${billed:.4f}, charged ${charged:.4f}")
        self.assertTrue(least <= charged <= most, (least, charged, most))

    def test_an_endless_answer_is_cut(self) -> None:
        self.cut("endless", 1500)
        for call in provider.calls:
            self.assertGreater(call.sent, 0)

    def test_a_model_that_is_silent_before_its_headers_is_cut(self) -> None:
        self.cut("silent", 1200)

    def test_an_answer_that_nobody_reads_is_cut(self) -> None:
        self.cut("padded", 2000)
        for call in provider.calls:
            self.assertGreater(call.turn.output - call.sent, TOKENS_PER_SECOND, "the stream never backed up")

    def test_large_prompts_at_once_all_succeed(self) -> None:
        for arguments in ("chat", "held", "64"), ("messages", "held", "64", "chunked"):
            with self.subTest(arguments):
                provider.reset()
                agent, client = self.start(100, *arguments)
                self.assertEqual(client.communicate(timeout=TIMEOUT)[0].splitlines(), ["answered"] * 64)
                billed = provider.bill()
                self.assert_charged(agent, billed, billed - 1e-6, billed + 1e-6)
