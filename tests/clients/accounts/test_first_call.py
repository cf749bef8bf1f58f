"""`chancery connection test` against mocks of the hosted APIs."""

import json
import unittest
from pathlib import Path
from typing import Any

from deployment import name_hosts, spawn, start_chancery
from harness.cluster import chancery
from hosted import Reply, Request, listen

KEY = "the-right-key"
HOSTS = {
    "openai": "api.openai.com",
    "anthropic": "api.anthropic.com",
    "gemini": "generativelanguage.googleapis.com",
    "github": "api.github.com",
    "slack": "slack.com",
}
seen: list[Request] = []


def events(*items: object) -> Reply:
    text = "".join(f"data: {json.dumps(item)}\n\n" for item in items)
    return Reply(200, text, {"Content-Type": "text/event-stream"})


def answer(request: Request) -> Reply:
    """The formats are those of each vendor's API reference."""
    seen.append(request)
    host, _, path = request.url.removeprefix("https://").partition("/")
    if KEY not in str(request.headers):
        details = [{"reason": "API_KEY_INVALID"}]
        return {
            HOSTS["gemini"]: Reply(400, {"error": {"message": "API key not valid.", "details": details}}),
            HOSTS["slack"]: Reply(200, {"ok": False, "error": "invalid_auth"}),
        }.get(host, Reply(401, {"error": {"message": f"Incorrect key: {request.headers['Authorization']}"}}))
    body = json.loads(request.body or "{}")
    match path:
        case "v1/models":
            names = (
                ["claude-opus-4-5", "claude-haiku-4-5"] if "anthropic" in host else ["gpt-5", "gpt-5-nano"]
            )
            return Reply(200, {"data": [{"id": name} for name in names]})
        case "v1beta/models":
            return Reply(200, {"models": [{"name": "models/gemini-2.5-flash-lite"}]})
        case "v1/chat/completions" if host == "web.test" and "stream_options" in body:
            return Reply(422, {"message": "unknown field"})
        case "v1/chat/completions" if host == "web.test":
            return events({"choices": [{"delta": {"content": "OK"}, "finish_reason": "stop"}]})
        case "v1/chat/completions" if body.get("max_completion_tokens") == 16 and body["model"] != "none":
            return events({"choices": [], "usage": {"prompt_tokens": 9, "completion_tokens": 2}})
        case "v1/messages" if "anthropic-version" in request.headers and body["max_tokens"] == 16:
            start = {"type": "message_start", "message": {"usage": {"input_tokens": 9, "output_tokens": 1}}}
            delta = {"type": "message_delta", "usage": {"output_tokens": 2}}
            return events(start, delta, {"type": "message_stop"})
        case "v1beta/models/gemini-2.5-flash-lite:streamGenerateContent":
            usage = {"promptTokenCount": 9, "candidatesTokenCount": 2}
            return events({"candidates": [{"finishReason": "STOP"}], "usageMetadata": usage})
        case "rate_limit" | "api/auth.test" | "me":
            return Reply(200, {"ok": True})
    return Reply(404, {"error": {"message": "not found"}})


def setUpModule() -> None:
    name_hosts([*HOSTS.values(), "web.test"])
    listen(answer)
    start_chancery(nodes=1, gateways=1)


def add(name: str, options: str, key: str = KEY) -> None:
    Path("key").write_text(key)
    chancery(f"connection add {name} {options} --secret-file key")


def checks(arguments: str) -> dict[str, Any]:
    """The result and the detail of each check, and the exit code."""
    command = spawn(f"connection test {arguments} --output json")
    rows = json.loads(command.communicate()[0])
    return {row["check"]: f"{row['result']}: {row['detail']}" for row in rows} | {"exit": command.returncode}


class FirstCall(unittest.TestCase):
    def tearDown(self) -> None:
        assert "connection-test" not in chancery("agent list")

    def test_a_right_and_a_wrong_key(self) -> None:
        for name in HOSTS:
            add(name, f"--preset {name}")
            found = checks(name)
            assert (found["exit"], found["host"], found["key"][:2]) == (0, f"ok: {HOSTS[name]}", "ok"), found
            if name not in ("github", "slack"):
                assert "9 input and 2 output tokens" in found["metering"], found
            add(name, f"--preset {name} --replace", "a-wrong-key")
            found = checks(name)
            assert (found["exit"], found["host"][:2], found["key"][:6]) == (6, "ok", "failed"), found
            assert "a-wrong-key" not in str(found)
        models = {json.loads(it.body).get("model") for it in seen if "api." in it.url and it.body}
        assert models - {"none", None} == {"gpt-5-nano", "claude-haiku-4-5"}

    def test_faults_of_the_host_the_model_and_metering(self) -> None:
        add("down", "--preset openai-compatible --url https://web.test:444/v1")
        assert checks("down")["host"].startswith("failed")
        add("silent", "--preset openai-compatible --url https://web.test/v1")
        assert "reported no usage" in checks("silent")["metering"]
        add("typo", "--preset openai")
        assert "404" in checks("typo --model none")["call"]

    def test_a_plain_api_needs_a_path_and_an_agent_needs_a_grant(self) -> None:
        add("plain", "--host web.test --header 'X-Key: {}'")
        assert checks("plain")["key"].startswith("unknown")
        assert checks("plain --path /me")["key"].startswith("ok")
        chancery("allow reader 'connection:plain GET /other'")
        count = len(seen)
        chancery("connection test plain --agent reader")
        assert "CALL_NOT_GRANTED" in checks("plain --agent reader --path /me")["call"]
        assert len(seen) == count
        chancery("allow reader 'connection:plain GET /me'")
        assert checks("plain --agent reader --path /me")["key"].startswith("ok")
