"""Starts Gitea, the stand-in for GitHub and a cluster in the current directory, and runs agents."""

import json
import os
import shlex
import shutil
import socket
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
GITEA = "https://git.test:8444"
CONTRIBUTE = "tool=@contribute(repo=acme/app)"
GRANTS = {
    "stored": [f"github {CONTRIBUTE}", "github tool=public.read"],
    # A push must not use the first grant, whose installation token only reads.
    "app": ["app tool=@read(repo=acme/app)", f"app {CONTRIBUTE} tool=public.read"],
    "gitea": [f"gitea {CONTRIBUTE} tool=public.read"],
    "reader": ["github tool=@read(repo~*) tool=public.read"],
    "triager": ["github tool=@triage(repo=acme/app)"],
    "maintainer": ["github tool=*(repo=acme/app)"],
    "paths": ["github POST /graphql"],
}


@dataclass
class Result:
    status: int
    output: str
    # What reached the stand-in for GitHub, without the gateway's own requests.
    forwarded: list[dict[str, Any]]


def run(command: str, stdin: str = "") -> str:
    done = subprocess.run(command, shell=True, input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, f"{command} failed: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def as_agent(agent: str, script: str) -> Result:
    log = Path("requests.jsonl")
    log.write_text("")
    command = ["chancery", "agent", "run", agent, "--", "sh", "-ec", script]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    requests = [json.loads(line) for line in log.read_text().splitlines()]
    requests = [it for it in requests if it["url"] != "/app/installations/2/access_tokens"]
    forwarded = [it for it in requests if "ChanceryNodes" not in it["body"]]
    return Result(done.returncode, done.stdout + done.stderr, forwarded)


def serve(command: str, port: int, **environment: str) -> None:
    log = Path(f"{port}.log")
    with log.open("w") as file:
        server = subprocess.Popen(
            shlex.split(command), env=os.environ | environment, stdout=file, stderr=file
        )
    deadline = time.monotonic() + 300
    while server.poll() is None and time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.05)
    raise AssertionError(f"{command} did not start: {log.read_text()}")


def start_gitea() -> str:
    """Returns a token that can write to every repository."""
    shutil.copy(HERE.parent / "differential/gitea.ini", ".")
    # Gitea refuses to run as root.
    gitea = f"unshare --map-user=1000 --map-group=1000 gitea -w {Path.cwd()} -c {Path.cwd()}/gitea.ini"
    serve(f"{gitea} web", 8444)
    user = "--username acme --email acme@git.test --random-password --must-change-password=false"
    run(f"{gitea} admin user create {user}")
    token = run(f"{gitea} admin user generate-access-token --username acme --scopes all --raw").split()[-1]
    for name in "app", "secret", "public":
        repository = json.dumps({"name": name, "private": name != "public", "auto_init": True})
        run(f"curl -fsS --cacert ca.pem -u acme:{token} --json @- {GITEA}/api/v1/user/repos", repository)
    return token


def refs() -> dict[str, str]:
    """The refs of acme/app on Gitea's disk."""
    lines = run("git -C data/gitea-repositories/acme/app.git show-ref").splitlines()
    return {name: commit for commit, name in map(str.split, lines)}


def start(dev_options: str = "") -> None:
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    run(f"{request} -keyout ca.key -out ca.pem -subj /CN=ca -addext keyUsage=keyCertSign")
    run(
        f"{request} -keyout private.key -out public.crt -subj /CN=server -CA ca.pem -CAkey ca.key "
        "-addext 'subjectAltName=DNS:git.test,DNS:github.com,DNS:*.github.com' "
        "-addext basicConstraints=CA:FALSE"
    )
    run("git config --global user.name agent && git config --global user.email agent@git.test")
    gitea_token, stored_token = start_gitea(), f"ghp_{os.urandom(18).hex()}"
    server = shlex.join(["node", str(HERE / "server.cjs")])
    serve(server, 443, GITEA_TOKEN=gitea_token, STORED_TOKEN=stored_token)
    serve(f"chancery dev cluster --upstream-ca ca.pem --allow-network 127.0.0.1/32 {dev_options}", 7443)
    os.environ["CHANCERY_PROFILE"] = str(Path("cluster/profile").resolve())
    run("openssl genrsa -out app.pem 2048")
    run("chancery connection add github --preset github", stored_token)
    run(f"chancery connection add gitea --url {GITEA} --basic acme --error-format github", gitea_token)
    run(
        "chancery connection add app --preset github-app --secret-file app.pem "
        "--set app-id=1 --set installation-id=2 --set account=acme "
        "--set permissions=contents:write,issues:write,pull_requests:write,actions:write,administration:write"
    )
    for agent, grants in GRANTS.items():
        for grant in grants:
            run(f"chancery allow {agent} 'connection:{grant}'")
