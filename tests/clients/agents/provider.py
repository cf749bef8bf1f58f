"""A model provider that streams slowly, stops when its caller disconnects, and keeps its own bill."""

import json
import re
import select
import struct
import time
import unittest
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from harness import SECRET
from harness.apis import ApiHandler, Apis
from harness.certificates import create_certificates
from harness.cluster import chancery, start_cluster, stop_cluster
from harness.models import Json, Reply, Turn, anthropic, chat, is_tool_result, openai_response, walk
from harness.processes import run, until

ADDRESS = "192.0.2.1"
HOSTS = ["api.anthropic.com", "api.openai.com", "platform.claude.com"]
# The providers' list prices, in dollars per million tokens: input, cache reads, cache writes and output.
PRICES = {
    "claude-opus-5-5": (4, 0.2, 5, 20),
    "gpt-5": (1.25, 0.125, 1.25, 10),
}
TOKEN, TOKENS_PER_SECOND, SECONDS_PER_EVENT = "bla ", 150, 0.05
SUBAGENTS = 5


@dataclass
class Call:
    """One call to the model. The last `do-SCRIPT WORD` in its prompt selects the script.

    short     A second of text, and then the word in capitals.
    endless   Text until the caller disconnects.
    fast      The same, ten times as fast.
    padded    Endless text, with so many empty events that they soon fill every buffer on the way.
    silent    Reasoning until the caller disconnects, without even the headers.
    held      A second of silence, and then the word in capitals.
    delegate  Starts the subagents.
    subagent  Text until the answers of all subagents are in progress.
    """

    turn: Turn
    script: str
    word: str
    writes_cache: bool
    began: float = field(default_factory=time.monotonic)
    # The output tokens that have been written to the connection.
    sent: int = 0
    is_over: bool = False
    is_complete: bool = False

    def generate(self) -> None:
        """Brings the output up to date. The model does not wait for a slow reader."""
        rate = TOKENS_PER_SECOND * (10 if self.script == "fast" else 1)
        self.turn.output = int((time.monotonic() - self.began) * rate)

    def cost(self) -> float:
        turn = self.turn
        fresh, read, write, output = PRICES[turn.model]
        uncached = (turn.input - turn.cached) * (write if self.writes_cache else fresh)
        return (uncached + turn.cached * read + turn.output * output) / 1e6


class Model(ApiHandler):
    server: Provider

    def respond(self) -> None:
        body, path = self.read_body(), self.path.partition("?")[0]
        if self.headers["Upgrade"]:
            self.accept_websocket()
            for message in self.read_messages():
                self.answer(json.loads(message), lambda it: openai_response(it, True), self.send_messages)
        elif path in ("/v1/chat/completions", "/v1/messages", "/v1/responses"):
            request = json.loads(body)
            formats: dict[str, Callable[[Turn], Reply]] = {
                "completions": lambda it: chat(it, request, False),
                "messages": lambda it: anthropic(it, request),
                "responses": lambda it: openai_response(it, True),
            }
            assert request.get("stream"), "this provider only streams"
            self.answer(request, formats[path.rpartition("/")[2]], self.send_stream)
        else:
            self.send_json({}, 200 if path.endswith("/hello") else 404)

    def send_stream(self, events: Iterator[Json | str]) -> None:
        self.stalls = False
        self.send_events(text for event in events for text in self.format_events([event]))

    def send_messages(self, events: Iterator[Json | str]) -> None:
        for event in events:
            data = json.dumps(event).encode().ljust(126)
            self.wfile.write(struct.pack(">BBH", 0x81, 126, len(data)) + data)

    def answer(
        self, request: Json, reply: Callable[[Turn], Reply], send: Callable[[Iterator[Json | str]], None]
    ) -> None:
        call = self.server.begin(request)
        try:
            while call.script == "silent" or (call.script == "held" and not self.may_end(call)):
                self.think(call)
            send(self.events(call, reply))
            call.is_complete = True
        finally:
            if not call.is_complete:
                call.generate()
            call.is_over = True

    def think(self, call: Call) -> None:
        """Generates the next event's tokens. The caller has nothing more to send but its goodbye."""
        if select.select([self.connection], [], [], SECONDS_PER_EVENT)[0]:
            raise ConnectionAbortedError
        call.generate()

    def may_end(self, call: Call) -> bool:
        if call.script == "subagent" and len(self.server.running("subagent")) == SUBAGENTS:
            self.server.have_subagents_overlapped = True
        if call.script == "subagent" and not self.server.have_subagents_overlapped:
            return False
        return call.script not in ("endless", "fast", "padded") and call.turn.output >= TOKENS_PER_SECOND

    def events(self, call: Call, reply: Callable[[Turn], Reply]) -> Iterator[Json | str]:
        """The harness's stream for the turn, with its one piece of text drawn out."""
        turn = call.turn

        def stream(text: str) -> list[Json | str]:
            turn.text = text
            return list(reply(turn))

        at = next(n for n, event in enumerate(stream("<text>")) if "<text>" in json.dumps(event))
        yield from stream("")[:at]
        while not self.may_end(call):
            self.think(call)
            yield stream(TOKEN * (turn.output - call.sent) + "\n")[at]
            call.sent = turn.output
            if call.script == "padded" and isinstance(empty := stream("")[at], dict):
                yield from [empty | {"obfuscation": "x" * 8000}] * 60
        rest = stream(call.word.upper())[at:]
        yield from with_subagents(rest, turn) if call.script == "delegate" else rest


def with_subagents(events: list[Json | str], turn: Turn) -> Iterator[Json | str]:
    """Adds calls of Claude Code's tool `Agent` to the end of a Messages stream."""
    *text, end, stop = events
    yield from text
    for index in range(1, SUBAGENTS + 1):
        block = {"type": "tool_use", "id": f"toolu_{turn.id}{index}", "name": "Agent", "input": {}}
        task = {
            "description": f"Part {index}",
            "prompt": "do-subagent part",
            "subagent_type": "general-purpose",
        }
        delta = {"type": "input_json_delta", "partial_json": json.dumps(task)}
        yield {"type": "content_block_start", "index": index, "content_block": block}
        yield {"type": "content_block_delta", "index": index, "delta": delta}
        yield {"type": "content_block_stop", "index": index}
    assert isinstance(end, dict)
    yield end | {"delta": {"stop_reason": "tool_use", "stop_sequence": None}}
    yield stop


class Provider(Apis):
    """The running server, at the address of every host in HOSTS."""

    def __init__(self) -> None:
        self.reset()
        super().__init__(Model, 443, address=ADDRESS)

    def reset(self) -> None:
        self.calls: list[Call] = []
        self.have_subagents_overlapped = False

    def begin(self, request: Json) -> Call:
        turn, history = Turn(request, None), request.get("messages") or request["input"]
        script, word = re.findall(r"do-([a-z]+) (\w+)", "do-short other " + json.dumps(history))[-1]
        if "system" in request and not request.get("tools"):  # Claude Code asks for a title.
            script, word = "short", "title"
        elif script in ("delegate", "subagent") and any(map(is_tool_result, walk(history))):
            script, word = "short", "merged"
        writes_cache = any("cache_control" in it for it in walk(request))
        turn.cached = (
            turn.input * 9 // 10 if writes_cache and any(it.writes_cache for it in self.calls) else 0
        )
        turn.tool, turn.text, turn.output = "", word.upper(), 1
        self.calls.append(call := Call(turn, script, word, writes_cache))
        return call

    def running(self, script: str) -> list[Call]:
        """The calls whose answer has begun, and not ended."""
        return [it for it in self.calls if it.script == script and it.sent and not it.is_over]

    def bill(self) -> float:
        until("the provider's calls have ended", lambda: all(it.is_over for it in self.calls))
        return sum(it.cost() for it in self.calls)


def start_provider() -> Provider:
    """Starts the provider, and a cluster with connections to it, for the tests of one module."""
    assert not run("ip route"), "use namespace.sh"
    # This file is mounted on /etc/hosts.
    Path("hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} {' '.join(HOSTS)}\n")
    run(f"ip address replace {ADDRESS} dev lo")
    create_certificates(HOSTS)
    provider = Provider()
    unittest.addModuleCleanup(provider.server_close)
    start_cluster(f"--upstream-ca ca.pem --allow-network {ADDRESS}/32")
    unittest.addModuleCleanup(stop_cluster)
    for name in "anthropic", "openai":
        chancery(f"connection add {name} --preset {name} --secret-file -", SECRET)
    return provider


def spent(agent: str) -> float:
    return float(json.loads(chancery(f"budget list --agent {agent} --output json"))[0]["spent"])
