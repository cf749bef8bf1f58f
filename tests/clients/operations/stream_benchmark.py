"""Compares the CPU time that two binaries' gateways need for a model's stream: stream_benchmark.py BASELINE.

So that a change in the machine's speed affects both, they relay paced streams at the same time, and take
turns with those that are sent in bulk.
"""

import argparse
import json
import math
import os
import shlex
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import product
from pathlib import Path
from subprocess import PIPE

from harness import SECRET
from harness.apis import ApiHandler, Apis
from harness.certificates import create_certificates
from harness.cluster import LOCAL_UPSTREAMS
from harness.models import Json
from harness.processes import run, serve, servers, until
from provider_client import PASSED

CLIENT = Path(__file__).with_name("provider_client.py")
AGENTS = "budget", "no-budget"
EVENTS, PACE_SECONDS = 500, 0.0003
CODE = 'The build fails because the settings are read too early:\n    let text = read("settings.toml")?;\n'
SCHEMA = {"type": "object", "properties": {it: {"type": "string", "description": CODE} for it in "abcd"}}
CACHED = {"cache_control": {"type": "ephemeral"}}
# The URL and request of each connection. Like Claude Code's, the first has 100 KB.
REQUESTS: dict[str, tuple[str, Json]] = {
    "anthropic": (
        "https://api.anthropic.com/v1/messages?beta=true",
        {
            "model": "claude-sonnet-4-5",
            "max_tokens": 32000,
            "system": [{"type": "text", "text": CODE * 140} | CACHED],
            "tools": [{"name": f"t{n}", "description": CODE * 20, "input_schema": SCHEMA} for n in range(20)],
            "messages": [{"role": "user", "content": [{"type": "text", "text": CODE * 10}]}] * 30,
        },
    ),
    "openai": (
        "https://api.openai.com/v1/chat/completions",
        {"model": "gpt-5", "messages": [{"role": "user", "content": CODE * 10}] * 4},
    ),
}


def stream(host: str) -> list[Json | str]:
    words = [(" the", " settings are", " read", " too early:\n")[n % 4] for n in range(EVENTS)]
    events: list[Json | str]
    if "anthropic" in host:
        usage = {"input_tokens": 10, "cache_read_input_tokens": 25000, "output_tokens": 1}
        message = {"id": "msg_1", "type": "message", "model": "claude-sonnet-4-5", "usage": usage}
        delta: Json = {"type": "content_block_delta", "index": 0}
        events = [
            {"type": "message_start", "message": message},
            {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
            *(delta | {"delta": {"type": "text_delta", "text": it}} for it in words),
            {"type": "content_block_stop", "index": 0},
            {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 900}},
            {"type": "message_stop"},
        ]
    else:
        chunk: Json = {"id": "chatcmpl-" + "a" * 29, "object": "chat.completion.chunk", "created": 1800000000}
        chunk |= {"model": "gpt-5", "service_tier": "default", "system_fingerprint": None, "usage": None}
        choice = {"index": 0, "logprobs": None, "finish_reason": None}
        events = [
            *(chunk | {"choices": [choice | {"delta": {"content": it}}]} for it in words),
            chunk | {"choices": [choice | {"delta": {}, "finish_reason": "stop"}]},
            chunk | {"choices": [], "usage": {"prompt_tokens": 1000, "completion_tokens": 900}},
            "[DONE]",
        ]
    return events


def paced(events: list[str]) -> Iterator[str]:
    for event in events:
        yield event
        time.sleep(PACE_SECONDS)


class Provider(ApiHandler):
    is_paced = stalls = False

    def respond(self) -> None:
        self.read_body()
        events = list(self.format_events(stream(self.headers["Host"])))
        self.send_events(paced(events) if self.is_paced else ["\n\n".join(events)])


class Side:
    """A cluster of one binary, with an agent that has a budget and one that has none."""

    def __init__(self, name: str, binary: str, port: int, routes: str) -> None:
        ports = f"--api-port {port} --peer-port {port + 1} --admin-port {port + 2}"
        serve(name, f"{shlex.quote(binary)} dev {name} {ports} {LOCAL_UPSTREAMS} {routes}", "Ctrl-C")
        self.command = f"env CHANCERY_PROFILE={Path(name).resolve()}/profile {shlex.quote(binary)}"
        for connection, (_, request) in REQUESTS.items():
            run(f"{self.command} connection add {connection} --preset {connection}", SECRET)
            run(f"{self.command} price set {connection} {request['model']} 3 15")
            grant = f"connection:{connection} tool=@models(model={request['model']})"
            for agent in AGENTS:
                run(f"{self.command} allow {agent} '{grant}'")
        run(f"{self.command} budget set budget 100000 usd/day")
        self.agents: dict[str, subprocess.Popen[str]] = {}
        children = run(f"cat /proc/{servers[name].pid}/task/*/children").split()
        [self.gateway] = [
            int(it) for it in children if "\0gateway\0" in Path(f"/proc/{it}/cmdline").read_text()
        ]

    def nanoseconds(self) -> int:
        """The clock of clock_getcpuclockid(3). Unlike `schedstat`, it includes threads that have exited."""
        return time.clock_gettime_ns(~self.gateway << 3 | 2)

    def call(self, agent: str, connection: str) -> None:
        if agent not in self.agents:
            command = [*shlex.split(f"{self.command} agent run {agent} --"), sys.executable, str(CLIENT)]
            self.agents[agent] = subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True)
        process, (url, request) = self.agents[agent], REQUESTS[connection]
        assert process.stdin and process.stdout
        print(json.dumps(["send", url, request | {"stream": True}]), file=process.stdin, flush=True)
        assert (answer := json.loads(process.stdout.readline())) == PASSED, answer

    def check_records(self, count: int) -> None:
        """A stream that was cut, or not metered, would be cheaper."""

        def output_tokens() -> int:
            records = json.loads(run(f"{self.command} calls --each --limit 0 --output json"))
            return sum(it["usage"]["output_tokens"] for it in records if it["usage"])

        until("every stream was recorded in full", lambda: output_tokens() == 900 * count)


def pin(gateways: list[int]) -> None:
    """Keeps the mock and the agents off the processor that the gateways share."""
    *others, last = sorted(os.sched_getaffinity(0))
    for process in os.getpid(), *gateways:
        for thread in Path(f"/proc/{process}/task").iterdir():
            with suppress(ProcessLookupError):
                os.sched_setaffinity(
                    int(thread.name), others if others and process not in gateways else [last]
                )


def measure(sides: list[Side], agent: str, connection: str) -> list[float]:
    """Each side's microseconds for a stream. Neither side always goes first."""
    before = [it.nanoseconds() for it in sides]
    with ThreadPoolExecutor(len(sides) if Provider.is_paced else 1) as pool:
        for order in sides, sides[::-1]:
            list(pool.map(lambda it: it.call(agent, connection), order))
    return [(it.nanoseconds() - start) / 2000 for it, start in zip(sides, before, strict=True)]


def report(name: str, samples: list[list[float]]) -> None:
    added = sorted(new / old - 1 for old, new in samples)
    # The ranks that bound the median with 95 % confidence.
    rank = max(0, round(len(added) / 2 - math.sqrt(len(added))) - 1)
    old, new = map(statistics.mean, zip(*samples, strict=True))
    print(
        f"{name}: median {statistics.median(added):+.1%} ({added[rank]:+.1%} to {added[-1 - rank]:+.1%}, "
        f"{len(added)} samples); mean {old:.0f} µs to {new:.0f} µs, {new / old - 1:+.1%}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline", help="the absolute path of the other binary")
    parser.add_argument("--seconds", type=float, default=100, help="for all cases together")
    arguments = parser.parse_args()
    hosts = [url.split("/")[2] for url, _ in REQUESTS.values()]
    create_certificates(hosts)
    routes = Apis(Provider).routes(hosts)
    sides = [Side("old", arguments.baseline, 7411, routes), Side("new", "chancery", 7421, routes)]
    pin([it.gateway for it in sides])
    streams = 0
    cases = list(product(REQUESTS, (True, False), AGENTS))
    for connection, is_paced, agent in cases:
        Provider.is_paced = is_paced
        # This connects, and warms up.
        measure(sides, agent, connection)
        deadline = time.monotonic() + arguments.seconds / len(cases)
        samples: list[list[float]] = []
        while len(samples) < 3 or time.monotonic() < deadline:
            order = (-1) ** len(samples)
            samples.append(measure(sides[::order], agent, connection)[::order])
        streams += 2 * len(samples) + 2
        report(f"{connection}, {'paced' if is_paced else 'bulk'}, {agent}", samples)
    for side in sides:
        side.check_records(streams)


if __name__ == "__main__":
    main()
