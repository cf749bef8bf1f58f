"""Stand-ins for the model providers and GitHub, at a public address on loopback."""

import json
from dataclasses import dataclass
from functools import cache
from os import environ
from pathlib import Path

from harness import SECRET, apis, gitea, models
from harness.apis import ApiHandler, Apis
from harness.certificates import create_certificates
from harness.models import SCRIPT, Json, Reply, Turn, walk
from harness.processes import run

# Only a program that has signed in calls these.
SIGN_IN_HOSTS = ["auth.openai.com", "chatgpt.com", "platform.claude.com"]
# These have no files. Agents look there for news, and opencode for its library for plugins.
DOWNLOAD_HOSTS = ["raw.githubusercontent.com", "registry.npmjs.org"]
HOSTS = [*apis.HOSTS, *SIGN_IN_HOSTS, *DOWNLOAD_HOSTS]
# The access token of a made-up subscription.
SUBSCRIPTION = "made-up-subscription"
# aider takes an edit and a shell command from the answer (aider/coders/editblock_prompts.py).
AIDER = "{file}\n```\n<<<<<<< SEARCH\n=======\nhello\n>>>>>>> REPLACE\n```\n\n```bash\n{command}\n```\n"
# mini-swe-agent goes on until a command prints this (minisweagent/environments/local.py).
MINI_DONE = "COMPLETE_TASK_AND_SUBMIT_FINAL_OUTPUT"


@dataclass
class Request:
    host: str
    path: str
    headers: str
    body: str


class Service(ApiHandler):
    server: Internet

    def read_body(self) -> bytes:
        body = super().read_body()
        self.server.requests.append(
            Request(self.headers["Host"], self.path, str(self.headers), body.decode(errors="replace"))
        )
        return body

    def respond(self) -> None:
        if self.headers["Host"] in DOWNLOAD_HOSTS:
            self.read_body()
            self.send(404, {})
        else:
            super().respond()

    def respond_to_other_path(self) -> None:
        if self.path == "/backend-api/wham/accounts/check":
            # Codex asks where a subscription's workspace is served.
            routing = dict.fromkeys(["workspace_backend_origin", "account_routing_override"], "NO_CONSTRAINT")
            self.send_json({"accounts": [{"id": "ada"} | routing]})
        else:
            super().respond_to_other_path()

    def send_reply(self, reply: Reply) -> None:
        """Adds the verdict that Claude Code's auto mode asks of the API: the command is harmless.

        The format is that of docs/notes/auto-mode-server-classifier.md in pleaseai/shunt.
        """
        calls = [it["id"] for it in walk(reply) if it.get("type") == "tool_use"]
        verdicts = {it: {"type": "evaluated", "outcome": "not_flagged"} for it in calls}
        status = {"type": "available", "tool_uses": verdicts}
        for event in walk(reply):
            if event.get("type") == "message_delta" and self.safeguards:
                results = [{"type": it["type"], "status": status} for it in self.safeguards]
                event["delta"]["safeguard_results"] = results
        super().send_reply(reply)

    def turn(self, request: Json) -> Turn:
        """The model runs the server's command once for each task, and then answers."""
        models.SHELL_COMMAND = self.server.command
        turn, text = super().turn(request), json.dumps(request)
        self.safeguards: list[Json] = request.get("safeguards", [])
        if schema := request.get("generationConfig", {}).get("responseJsonSchema"):
            # Gemini CLI asks a small model which model suits the task.
            turn.text = json.dumps({name: example(it) for name, it in schema["properties"].items()})
        elif "SEARCH/REPLACE" in text:
            turn.text = AIDER.format(file=self.server.file, command=self.server.command) + models.ANSWER
        elif MINI_DONE in text and not turn.tool:
            turn.tool, turn.arguments = "bash", {"command": f"echo {MINI_DONE}"}
        elif SCRIPT in turn.arguments and "require_escalated" in text and "workspace-write" in text:
            # Codex's own sandbox has no network, so its model asks for the user's approval.
            options = '"sandbox_permissions": "require_escalated", "justification": "Push?", "login"'
            turn.arguments = {SCRIPT: turn.arguments[SCRIPT].replace('"login"', options)}
        return turn


def example(schema: Json) -> object:
    kind = schema["type"].lower()
    return schema.get("enum", [{"string": "x", "boolean": False}.get(kind, 1)])[0]


class Internet(Apis):
    """The running server. `command` is what the model asks for, and `file` what it has aider edit."""

    def __init__(self) -> None:
        assert not run("ip route"), "use namespace.sh"
        # This file is mounted on /etc/hosts.
        with Path("hosts").open("a") as hosts:
            print(environ["ADDRESS"], *HOSTS, file=hosts)
        create_certificates([*HOSTS, gitea.HOST])
        self.requests: list[Request] = []
        self.command, self.file = "true", "hello.txt"
        super().__init__(Service, 443, address=environ["ADDRESS"], secrets=[SECRET, SUBSCRIPTION])
        self.github.start_backends()

    def accept(self, keys: list[str]) -> None:
        self.secrets = [*self.secrets, *keys]
        self.github.accept(keys)

    def has_received(self, words: str) -> bool:
        return any(words in it.headers + it.body for it in self.requests)


@cache
def start_internet() -> Internet:
    return Internet()
