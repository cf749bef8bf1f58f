"""Compares charges with the usage that llama.cpp reports: `charges.py MODEL CHANCERY`.

Each case is an agent with a token budget and a money budget, which makes one call.
"""

import json
import os
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, chdir
from pathlib import Path
from typing import Any

MODEL, CHANCERY = (str(Path(argument).resolve()) for argument in sys.argv[1:])
HOST, KEY = "llama.test", "made-up-key-0123456789"
# Nanodollars for a token.
INPUT, CACHED, OUTPUT = 2_000, 250, 10_000
TEXT = "Tell a long story about a lighthouse."
CHAT = {"messages": [{"role": "user", "content": TEXT}], "max_tokens": 12}
COMPLETION = {"prompt": TEXT, "max_tokens": 12}
RESPONSE = {"input": TEXT, "max_output_tokens": 16}
STREAM = {"stream": True}
USAGE = {"stream_options": {"include_usage": True}}
CASES: dict[str, tuple[str, dict[str, Any]]] = {
    "chat": ("chat/completions", CHAT),
    "chat-stream": ("chat/completions", {**CHAT, **STREAM, **USAGE}),
    "chat-stream-without-usage": ("chat/completions", {**CHAT, **STREAM}),
    "completion": ("completions", COMPLETION),
    "completion-stream": ("completions", {**COMPLETION, **STREAM}),
    "response": ("responses", RESPONSE),
    "response-stream": ("responses", {**RESPONSE, **STREAM}),
    "message": ("messages", CHAT),
    "message-stream": ("messages", {**CHAT, **STREAM}),
    "embedding": ("embeddings", {"input": [TEXT, "Hello"]}),
    "rejected": ("chat/completions", {"max_tokens": 50_000}),
}


def run(*command: str, stdin: str = "") -> str:
    environment = {"PATH": os.environ["PATH"], "HOME": str(Path.cwd()), "CHANCERY_PROFILE": "cluster/profile"}
    done = subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{shlex.join(command)}: {done.stdout}{done.stderr}")
    return done.stdout


def chancery(arguments: str, *more: str, stdin: str = "") -> str:
    return run(CHANCERY, *shlex.split(arguments), *more, stdin=stdin)


def eventually(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + 60
    while not (holds := condition()) and time.monotonic() < deadline:
        time.sleep(0.2)
    return holds


def start(stack: ExitStack) -> list[str]:
    """Starts llama.cpp and a cluster. Returns curl's options for calling llama.cpp directly."""
    with ExitStack() as sockets:
        port, api, peer, admin = (
            sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(4)
        )
    new = "openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    run(*f"{new} -subj /CN=ca -keyout ca.key -out ca.pem".split())
    leaf = f"-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{HOST}"
    run(*f"{new} -subj /CN=llama -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key {leaf}".split())
    options = (
        f"--offline --host 127.0.0.1 --port {port} --api-key {KEY} --alias smol --threads 1 --parallel 1 "
        "--ctx-size 512 --embeddings --pooling mean --ssl-key-file key.pem --ssl-cert-file cert.pem"
    )
    server = stack.enter_context(
        subprocess.Popen(["llama-server", "--log-disable", "--model", MODEL, *options.split()])
    )
    stack.callback(server.kill)
    direct = f"--cacert ca.pem --connect-to {HOST}:443:127.0.0.1:{port} --oauth2-bearer {KEY}".split()
    run(*f"curl -fsS --retry 120 --retry-delay 1 --retry-all-errors https://{HOST}/health".split(), *direct)
    ports = f"--api-port {api} --peer-port {peer} --admin-port {admin}"
    chancery(f"dev cluster --detach {ports} --upstream-ca ca.pem --connect-to {HOST}:443=127.0.0.1:{port}")
    stack.callback(chancery, "dev --stop cluster")
    chancery(
        f"connection add llama --host {HOST} --header 'Authorization: Bearer {{}}' --secret-file -", stdin=KEY
    )
    chancery(f"price set llama smol {INPUT / 1000} {OUTPUT / 1000} --cached {CACHED / 1000}")
    return direct


def curl(path: str, body: dict[str, Any]) -> list[str]:
    return [
        "curl",
        "-sS",
        f"https://{HOST}/v1/{path}",
        "--json",
        json.dumps({"model": "smol", "temperature": 0, **body}),
    ]


def documents(response: str) -> list[dict[str, Any]]:
    lines = (line.removeprefix("data: ") for line in response.splitlines())
    return [json.loads(line) for line in lines if line.startswith("{")]


def reported(response: str) -> list[int]:
    """The tokens that a response reports, and their cost in nanodollars."""
    usage: dict[str, Any] = {}
    for document in documents(response):
        usage |= document.get("response", document.get("message", document)).get("usage") or {}
    output = usage.get("completion_tokens", usage.get("output_tokens", 0))
    if total := usage.get("total_tokens"):
        cached = usage.get("prompt_tokens_details", usage.get("input_tokens_details", {})).get(
            "cached_tokens", 0
        )
    else:
        cached = usage.get("cache_read_input_tokens", 0)
        total = usage.get("input_tokens", 0) + cached + output
    return [total, (total - cached - output) * INPUT + cached * CACHED + output * OUTPUT]


def call(name: str, direct: list[str]) -> list[int]:
    path, body = CASES[name]
    response = chancery(f"agent run {name} --", *curl(path, body))
    assert "Chancery" not in response, response
    if name.endswith("without-usage"):
        # The previous case has cached the same prompt, so each repetition uses the same.
        assert "usage" not in response, response
        unmetered = documents(run(*curl(path, body), *direct))
        assert [it["choices"] for it in documents(response)] == [it["choices"] for it in unmetered]
        response = run(*curl(path, {**body, **USAGE}), *direct)
    usage = reported(response)
    assert (usage[0] == 0) == (name == "rejected"), response
    return usage


def charged() -> dict[str, list[int]]:
    spent = {name: [0, 0] for name in CASES}
    for budget in json.loads(chancery("budget list --output json")):
        name = budget["subject"].rsplit("/", 1)[1]
        if budget["unit"] == "tokens":
            spent[name][0] = budget["spent"]
        else:
            spent[name][1] = round(float(budget["spent"]) * 1e9)
    return spent


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, chdir(directory), ExitStack() as stack:
        direct = start(stack)
        for name in CASES:
            chancery(f"allow {name} 'connection:llama POST /v1/'")
            chancery(f"budget set {name} llama 1M tokens/month")
            chancery(f"budget set {name} llama 20 usd/month")
        expected = {name: call(name, direct) for name in CASES}
        agrees = eventually(lambda: charged() == expected)
        for name, spent in charged().items():
            print(f"{name:26} tokens and nanodollars reported {expected[name]}, charged {spent}")
        sys.exit(0 if agrees else "the charges differ from the reported usage")


if __name__ == "__main__":
    main()
