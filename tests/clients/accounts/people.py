"""Five people run one agent, and Keycloak's administrator offboards three of them."""

import json
import os
import ssl
import subprocess
import threading
import time
import unittest
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from deployment import browse, name_hosts, spawn, start_chancery
from harness.certificates import CERTIFICATE, KEY
from harness.cluster import BEARER, chancery
from harness.processes import run, until
from keycloak import start_keycloak

URL = "https://sso.test:8443"
STAYING, LEAVING = ["ann", "bob"], ["cat", "dan", "eve"]
GRACE = int(os.environ["DRILL_SECONDS"])
# The run polls the cluster, and a gateway allows for clocks that differ.
MARGIN = 5
# When the API last served each path.
served: dict[str, float] = {}


class Api(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        served[self.path] = time.monotonic()
        with suppress(OSError):
            while self.path.startswith("/stream/"):
                self.wfile.write(b"data: tick\n\n")
                served[self.path] = time.monotonic()
                time.sleep(0.2)

    def log_message(self, format: str, *args: object) -> None:
        pass


def serve_api() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(CERTIFICATE, KEY)
    server = ThreadingHTTPServer(("127.0.0.1", 443), Api)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def admin(path: str, options: str = "") -> Any:  # noqa: ANN401
    form = "grant_type=password&client_id=admin-cli&username=admin&password=x"
    tokens = json.loads(run(f"curl -fsS -d '{form}' {URL}/realms/master/protocol/openid-connect/token"))
    header = f"-H 'Authorization: Bearer {tokens['access_token']}'"
    return json.loads(run(f"curl -fsS {header} {options} {URL}/admin/realms/acme/{path}") or "null")


def log_in(user: str) -> None:
    cluster = "--endpoint 127.0.0.1:7411 --root cluster/profile/root.pem"
    command = spawn(f"login --profile {user} {cluster} --client-secret-file client.secret", subprocess.STDOUT)
    said = ""
    for line in command.stdout or []:
        said += line
        if "code_challenge=" in line:
            urlopen(browse(line.strip(), user)).close()
    assert command.wait() == 0, said
    assert "warning" not in said, said


def start_run(user: str, name: str) -> subprocess.Popen[bytes]:
    calls = f"while sleep 0.5; do curl -s https://mcp.test/call/{name}; done"
    script = f"curl -sN https://mcp.test/stream/{name} & {calls}"
    with Path(f"{name}.log").open("w") as log:
        command = ["chancery", "agent", "run", "coder", "--profile", user, "--", "sh", "-c", script]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=log)
    until(f"{name} had made calls", lambda: {f"/call/{name}", f"/stream/{name}"} <= served.keys())
    return process


def read(command: str) -> Any:  # noqa: ANN401
    return json.loads(chancery(f"{command} --output json"))


def deploy() -> None:
    name_hosts(["mcp.test", "sso.test", "web.test"])
    serve_api()
    start_chancery(nodes=3, gateways=2)
    start_keycloak(users=STAYING + LEAVING)
    Path("client.secret").chmod(0o600)
    for name in ["mcp", "web"]:
        chancery(f"connection add {name} --host {name}.test {BEARER} --secret-file -", "made-up-secret-0123")
    grants = "--grant 'connection:mcp GET /' --grant 'connection:web GET /'"
    chancery("owner add team")
    chancery(f"agent register coder --owner team --people-only {grants}")
    chancery(f"grant-set put staff {grants}")
    chancery(
        f"platform people company --issuer {URL}/realms/acme --audience chancery --roots ca.pem "
        "--people 'people/{preferred_username} groups=staff grant-set=staff agent=coder'"
    )
    chancery("budget set --each-person web 3 calls/month")
    chancery(f"settings set --person-grace-s {GRACE}")


class People(unittest.TestCase):
    def check_budget_and_records(self, user: str) -> None:
        call = "curl -s -o /dev/null -w '%{http_code} ' https://web.test/metered"
        statuses = chancery(f'agent run coder --profile {user} -- sh -c "for i in 1 2 3 4; do {call}; done"')
        assert statuses.split() == ["200", "200", "200", "429"], statuses
        search = f"calls --profile {user} --connection web"
        until("the calls were recorded", lambda: read(search)["total"] == 4)
        parties = {(it["agent"], it["on_behalf_of"]) for it in read(f"{search} --each")}
        assert parties == {("spiffe://dev.internal/coder", f"spiffe://dev.internal/people/{user}")}

    def test_only_the_runs_of_offboarded_people_end_within_the_grace_period(self) -> None:
        deploy()
        for user in STAYING:
            log_in(user)
            self.check_budget_and_records(user)
        runs = {name: start_run(name[:3], name) for name in [*STAYING, "ann2"]}
        ids = {it["username"]: it["id"] for it in admin("users")}
        [staff] = admin("groups?search=staff")
        actions = {
            "cat": ("disabled", "", """-X PUT --json '{"enabled": false}'"""),
            "dan": ("deleted", "", "-X DELETE"),
            "eve": ("removed from the group", f"/groups/{staff['id']}", "-X DELETE"),
        }
        began, exited = dict[str, float](), dict[str, float]()
        # Offboarding just after a login is the worst case.
        for user, (_, path, options) in actions.items():
            log_in(user)
            runs[user] = start_run(user, user)
            admin(f"users/{ids[user]}{path}", options)
            began[user] = time.monotonic()
        while time.monotonic() < began["eve"] + GRACE + 3 * MARGIN:
            exited = {it: time.monotonic() for it in runs if runs[it].poll() is not None} | exited
            time.sleep(0.1)

        assert sorted(exited) == LEAVING
        for user, (action, _, _) in actions.items():
            times = [served[f"/call/{user}"], served[f"/stream/{user}"], exited[user]]
            call, stream, end = (it - began[user] for it in times)
            print(f"{action}: last call {call:.1f} s, stream {stream:.1f} s, exit {end:.1f} s of {GRACE} s")
            print(Path(f"{user}.log").read_text())
            assert max(call, stream, end) <= GRACE + MARGIN
            assert runs[user].returncode == 3
        for name in [*STAYING, "ann2"]:
            assert min(served[f"/call/{name}"], served[f"/stream/{name}"]) > max(exited.values())
            assert "chancery agent run:" not in Path(f"{name}.log").read_text()

        assert "warning" not in chancery("logout --profile bob", check=False)
        assert 'type="REVOKE_GRANT"' in Path("keycloak.log").read_text()
