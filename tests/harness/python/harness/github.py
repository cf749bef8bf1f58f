"""The stand-in for GitHub, which `apis` serves.

Like GitHub, it holds an installation token to the repositories and the `contents` level that were requested
for it. By itself it has REST, and clones of the repository ./app. `start_backends` adds GraphQL and pushes.
"""

import base64
import json
import os
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from http.client import HTTPSConnection
from pathlib import Path
from urllib.parse import parse_qs

from harness import gitea
from harness.models import Json
from harness.processes import run
from harness.web import Handler

HOSTS = ["api.github.com", "github.com", "uploads.github.com"]
ACCESS_TOKENS = "/app/installations/2/access_tokens"
# The headers that are not forwarded to or from Gitea.
OWN_HEADERS = {"authorization", "connection", "content-length", "expect", "host", "transfer-encoding"}


@dataclass
class Result:
    status: int
    output: str
    # What reached GitHub, without the gateway's own requests.
    forwarded: list[Json]


class GitHub:
    def __init__(self, secrets: Iterable[str]) -> None:
        self.requests: list[Json] = []
        self.gitea_token = ""
        # The head commit of every pull request.
        self.head: Callable[[], str] = lambda: "a" * 40
        self._tokens: dict[str, Json] = {}
        self._graphql: subprocess.Popen[str] | None = None
        self._lock = threading.Lock()
        self.accept(secrets)

    def accept(self, tokens: Iterable[str]) -> None:
        self._tokens |= {it: {"permissions": {"contents": "write"}} for it in tokens}

    def start_backends(self) -> None:
        """Starts Gitea with acme/app, acme/secret and acme/public, and graphql.cjs. Configures git and gh."""
        program, pipe = Path(__file__).with_name("graphql.cjs"), subprocess.PIPE
        self._graphql = subprocess.Popen(["node", program], stdin=pipe, stdout=pipe, text=True)
        self.gitea_token = gitea.start_gitea("acme")
        for name in "app", "secret", "public":
            gitea.create_repository(self.gitea_token, name, is_private=name != "public")
        self._execute('{"query": "{ __typename }"}', {})
        run("git config --global user.name agent && git config --global user.email agent@git.test")
        os.environ.update(GH_REPO="acme/app", GIT_TERMINAL_PROMPT="0")
        os.environ.update(DO_NOT_TRACK="1", GH_NO_UPDATE_NOTIFIER="1", GH_TELEMETRY="0")

    def as_agent(self, agent: str, script: str) -> Result:
        """Runs a shell script as the agent. Afterwards, `requests` has only the requests of that run."""
        self.requests.clear()
        command = ["chancery", "agent", "run", agent, "--", "sh", "-ec", script]
        done = subprocess.run(command, input="", capture_output=True, text=True)
        requests = [it for it in self.requests if it["url"] != ACCESS_TOKENS]
        forwarded = [it for it in requests if "ChanceryNodes" not in it["body"]]
        return Result(done.returncode, done.stdout + done.stderr, forwarded)

    def respond(self, request: Handler, body: bytes) -> None:
        scheme, _, value = request.headers.get("Authorization", "").partition(" ")
        if scheme == "Basic":
            value = base64.b64decode(value).decode().partition(":")[2]
        token, is_git = self._tokens.get(value), request.headers["Host"] == "github.com"
        text = "" if is_git else body.decode(errors="replace")
        entry = {"method": request.command, "url": request.path, "body": text}
        self.requests.append(entry | {"token": token, "authorized": bool(scheme)})
        if is_git and self.gitea_token:
            self._forward_to_gitea(request, body, token)
        elif request.path == ACCESS_TOKENS:
            self._tokens[issued := f"ghs_{os.urandom(18).hex()}"] = json.loads(body)
            expires_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3600))
            request.send_json({"token": issued, "expires_at": expires_at}, 201)
        elif token is None:
            request.send_json({"message": "Bad credentials"}, 401)
        elif is_git:
            upload_pack(request, body)
        elif request.path == "/graphql":
            request.send_json(*self._execute(text, token))
        else:
            rest(request)

    def _execute(self, body: str, token: Json) -> tuple[Json, int]:
        assert self._graphql and self._graphql.stdin and self._graphql.stdout, "call start_backends first"
        with self._lock:
            query = {"body": body, "token": token, "head": self.head()}
            print(json.dumps(query), file=self._graphql.stdin, flush=True)
            status, answer = json.loads(self._graphql.stdout.readline())
        return answer, status

    def _forward_to_gitea(self, request: Handler, body: bytes, token: Json | None) -> None:
        headers = {name: value for name, value in request.headers.items() if name.lower() not in OWN_HEADERS}
        repository = [*request.path.split("/"), ""][2].removesuffix(".git").lower()
        if token and repository in token.get("repositories", [repository]):
            if request.path.endswith("git-receive-pack") and token["permissions"].get("contents") != "write":
                request.send(403, {})
                return
            headers["Authorization"] = f"token {self.gitea_token}"
        upstream = HTTPSConnection(
            gitea.HOST, gitea.PORT, context=ssl.create_default_context(cafile="ca.pem")
        )
        upstream.request(request.command, request.path, body or None, headers)
        answer = upstream.getresponse()
        headers = {name: value for name, value in answer.getheaders() if name.lower() not in OWN_HEADERS}
        request.send(answer.status, headers, answer.read())
        upstream.close()


def upload_pack(request: Handler, body: bytes) -> None:
    if not request.path.startswith("/acme/app.git/") or not request.path.endswith("git-upload-pack"):
        request.send_json({"message": "Not Found"}, 404)
        return
    kind, options, preamble = "result", [], b""
    if request.command == "GET":
        kind, options, preamble = (
            "advertisement",
            ["--advertise-refs"],
            b"001e# service=git-upload-pack\n0000",
        )
    output = subprocess.check_output(["git", "upload-pack", "--stateless-rpc", *options, "app"], input=body)
    request.send(200, {"Content-Type": f"application/x-git-upload-pack-{kind}"}, preamble + output)


def rest(request: Handler) -> None:
    path, _, query = request.path.partition("?")
    if path.startswith("/repos") and path.endswith("/issues"):
        page = int(parse_qs(query).get("page", ["1"])[0])
        link = f'<https://api.github.com/repositories/7/issues?page={page + 1}>; rel="next"'
        issues = [{"number": page, "title": "The build is slow"}]
        request.send_json(issues, 200, **({"Link": link} if page < 3 else {}))
    elif path == "/repos/acme/app/events":
        request.send_events(events())
    else:
        request.send_json({}, 404 if request.command == "HEAD" else 200)


def events() -> Iterator[str]:
    """One every second, until the file ./finish exists."""
    while not Path("finish").exists():
        yield "data: more"
        time.sleep(1)
    yield "data: done"
