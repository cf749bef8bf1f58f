"""A mock API, a gateway that holds calls for approval only briefly, and programs that run as agents."""

import json
import shlex
import subprocess
from pathlib import Path

from harness import SECRET
from harness.cluster import LOCAL_UPSTREAMS, chancery
from harness.models import Json
from harness.processes import TIMEOUT, run, serve, until
from harness.web import Handler, Server


class ApiHandler(Handler):
    server: Api

    def respond(self) -> None:
        self.read_body()
        if self.headers["Authorization"] != f"Bearer {SECRET}":
            self.send_json({"error": {"message": "wrong key"}}, 401)
            return
        self.server.paths.append(self.path)
        if self.path.endswith("/sendMail"):
            self.send(202, {})
        else:
            self.send_json({"id": "1"})


class Api(Server):
    """A mock of every outside API. `paths` records each call that carried the right API key."""

    def __init__(self) -> None:
        self.paths: list[str] = []
        super().__init__(ApiHandler)


def await_ready(name: str, port: int) -> None:
    probe = f"curl -s -o /dev/null -w %{{http_code}} http://127.0.0.1:{port}/readyz"
    until(f"{name} was ready", lambda: run(probe, check=False) == "200")


def add_gateway() -> None:
    run("chancery gateway init gateway --root cluster/profile/root.pem --endpoint 127.0.0.1:7411")
    run("chancery gateway add gateway --public-key gateway/identity.pub --address 127.0.0.1:7500")
    Path("cluster/profile/sealing-key.pub").write_text(Path("gateway/sealing-key.pub").read_text())


def start_gateway(api: Api, hosts: list[str]) -> None:
    routes = " ".join(f"--connect-to {host}:443=127.0.0.1:{api.server_port}" for host in hosts)
    options = f"--listen 127.0.0.1:7500 --health-listen 127.0.0.1:7600 {LOCAL_UPSTREAMS} {routes}"
    serve("gateway", f"chancery gateway run gateway --approval-wait 1s {options}", 7500)
    await_ready("the gateway", 7600)


def pending() -> list[Json]:
    return list(json.loads(chancery("held --output json")))


class Run:
    """Starts a run with `command`. The run's program prints one line for each line of input."""

    def __init__(self, command: str, directory: str = ".") -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(
            shlex.split(command), cwd=directory, stdin=pipe, stdout=pipe, text=True
        )

    def ask(self, line: str = "") -> str:
        assert self._process.stdin and self._process.stdout
        assert self._process.poll() is None, "the run has ended"
        print(line, file=self._process.stdin, flush=True)
        answer: str = self._process.stdout.readline()
        assert answer, "the run has ended"
        return answer.strip()

    def close(self) -> None:
        self._process.communicate(timeout=TIMEOUT)
