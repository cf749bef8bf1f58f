"""Compares charges with the usage that llama.cpp reports: `charges.py MODEL`.

Each case is an agent with a token budget and a money budget, which makes one call.
"""

import json
import shlex
import sys
from typing import Any

from harness import SECRET
from harness.certificates import CERTIFICATE, KEY, create_certificates
from harness.cluster import BEARER, chancery, start_cluster
from harness.processes import eventually, run, serve

HOST, PORT = "llama.test", 8443
# curl's options for calling llama.cpp without the gateway.
DIRECT = f"--cacert ca.pem --connect-to {HOST}:443:127.0.0.1:{PORT} --oauth2-bearer {SECRET}"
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


def start(model: str) -> None:
    create_certificates([HOST])
    options = (
        f"--offline --host 127.0.0.1 --port {PORT} --api-key {SECRET} --alias smol --threads 1 --parallel 1 "
        f"--ctx-size 512 --embeddings --pooling mean --ssl-key-file {KEY} --ssl-cert-file {CERTIFICATE}"
    )
    serve("llama", f"llama-server --log-disable --model {shlex.quote(model)} {options}", PORT)
    run(f"curl -fsS --retry 120 --retry-delay 1 --retry-all-errors https://{HOST}/health {DIRECT}")
    start_cluster(f"--upstream-ca ca.pem --connect-to {HOST}:443=127.0.0.1:{PORT}")
    chancery(f"connection add llama --host {HOST} {BEARER} --secret-file -", SECRET)
    chancery(f"price set llama smol {INPUT / 1000} {OUTPUT / 1000} --cached {CACHED / 1000}")


def curl(path: str, body: dict[str, Any]) -> str:
    request = json.dumps({"model": "smol", "temperature": 0, **body})
    return f"curl -sS https://{HOST}/v1/{path} --json {shlex.quote(request)}"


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


def call(name: str) -> list[int]:
    path, body = CASES[name]
    response = chancery(f"agent run {name} -- {curl(path, body)}")
    assert "Chancery" not in response, response
    if name.endswith("without-usage"):
        # The previous case has cached the same prompt, so each repetition uses the same.
        assert "usage" not in response, response
        unmetered = documents(run(f"{curl(path, body)} {DIRECT}"))
        assert [it["choices"] for it in documents(response)] == [it["choices"] for it in unmetered]
        response = run(f"{curl(path, body | USAGE)} {DIRECT}")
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
    start(sys.argv[1])
    chancery(
        f"connection add first --preset openai-compatible --url https://{HOST}/v1 --secret-file -", SECRET
    )
    checks = json.loads(chancery("connection test first --output json"))
    assert {it["check"]: it["result"] for it in checks}["metering"] == "ok", checks
    for name in CASES:
        chancery(f"allow {name} 'connection:llama POST /v1/'")
        chancery(f"budget set {name} llama 1M tokens/month")
        chancery(f"budget set {name} llama 20 usd/month")
    expected = {name: call(name) for name in CASES}
    agrees = eventually(lambda: charged() == expected)
    for name, spent in charged().items():
        print(f"{name:26} tokens and nanodollars reported {expected[name]}, charged {spent}")
    sys.exit(0 if agrees else "the charges differ from the reported usage")


if __name__ == "__main__":
    main()
