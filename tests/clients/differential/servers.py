"""Starts the servers and a cluster in the current directory, and adds a connection for each server."""

import base64
import os
import shlex
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import boto3
from botocore.config import Config

from fixtures import (
    GITEA,
    GRPC,
    NGINX_HTTP1,
    NGINX_NO_SECRET,
    NGINX_PLAIN,
    S3,
    SECRET,
    SECRET_FILE,
    SIZES,
    content,
)

CHANCERY = os.environ["CHANCERY_BIN"]
HERE = Path(__file__).parent
BEARER = "--header 'Authorization: Bearer {}'"


def run(command: str, stdin: str = "") -> str:
    done = subprocess.run(shlex.split(command), input=stdin, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{command} failed: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def chancery(arguments: str, stdin: str = "") -> None:
    run(f"{shlex.quote(CHANCERY)} {arguments}", stdin)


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
    sys.exit(f"{command} did not start: {log.read_text()}")


def connect(name: str, options: str, secret: str = "") -> None:
    chancery(f"connection add {name} {options}", secret)
    chancery(f"allow tester 'connection:{name} ANY /'")


def create_certificates() -> dict[str, str]:
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    run(f"{request} -keyout ca.key -out ca.pem -subj /CN=ca -addext keyUsage=keyCertSign")
    run(
        f"{request} -keyout private.key -out public.crt -subj /CN=server -CA ca.pem -CAkey ca.key "
        "-addext subjectAltName=DNS:web.test,DNS:git.test,DNS:s3.test,DNS:grpc.test "
        "-addext basicConstraints=CA:FALSE"
    )
    names = "SSL_CERT_FILE CURL_CA_BUNDLE GIT_SSL_CAINFO AWS_CA_BUNDLE GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"
    return dict.fromkeys(names.split(), str(Path("ca.pem").resolve()))


def start_web() -> dict[str, str]:
    files = Path("www/files")
    files.mkdir(parents=True)
    for size in SIZES:
        (files / str(size)).write_bytes(content(size))
    (files / "secret").write_bytes(SECRET_FILE)
    shutil.copy(HERE / "nginx.conf", ".")
    serve("nginx -e stderr -p . -c nginx.conf", 8442)
    serve(shlex.join([sys.executable, str(HERE / "origin.py")]), 8446)
    hosts = " ".join(f"--host web.test:{port}" for port in (8441, 8442, 8443, 8447)) + f" --host {GRPC}"
    connect("web", f"{hosts} {BEARER} --key-variable WEB_KEY", SECRET)
    return {"WEB_KEY": SECRET}


def start_gitea() -> dict[str, str]:
    shutil.copy(HERE / "gitea.ini", ".")
    gitea = shlex.join(
        ["gitea", "--work-path", str(Path.cwd()), "--config", str(Path("gitea.ini").resolve())]
    )
    serve(f"{gitea} web", 8444)
    user = "--username bot --email bot@git.test --random-password --must-change-password=false"
    run(f"{gitea} admin user create {user}")
    token = run(f"{gitea} admin user generate-access-token --username bot --scopes all --raw").split()[-1]
    connect("gitea", f"--url {GITEA} --basic bot --key-variable GITEA_TOKEN", token)
    return {"GITEA_TOKEN": token}


def start_minio() -> dict[str, str]:
    """MinIO checks the gateway's signatures. nginx stands in for STS, and returns a real MinIO session."""
    password = base64.b32encode(os.urandom(20)).decode()
    settings = {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    command = "minio server --address 127.0.0.1:8445 --certs-dir . minio"
    serve(command, 8445, MINIO_ROOT_USER="admin", MINIO_ROOT_PASSWORD=password, **settings)
    role = "arn:aws:iam::123456789012:role/agents"
    session = boto3.Session("admin", password, region_name="us-east-1")
    options = {"endpoint_url": S3, "verify": "ca.pem", "config": Config(retries={"max_attempts": 10})}
    for side in "ab":
        session.client("s3", **options).create_bucket(Bucket=f"side-{side}")
    sts = session.client("sts", **options)
    keys = sts.assume_role(RoleArn=role, RoleSessionName="tester", DurationSeconds=43200)["Credentials"]
    keys["Expiration"] = keys["Expiration"].isoformat()
    xml = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
    for name in "Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse":
        xml = f"<{name}>{xml}</{name}>"
    Path("www/sts.xml").write_text(xml)
    chancery("settings set --issuer-url https://web.test")
    provider = f"--set region=us-east-1 --set role-arn={role} --set token-url={NGINX_HTTP1}/sts.xml"
    connect("s3", f"--preset aws --host s3.test:8445 {provider}")
    return {"AWS_ACCESS_KEY_ID": "admin", "AWS_SECRET_ACCESS_KEY": password}


def start(scenarios: list[str]) -> dict[str, str]:
    """Returns the environment with which a client calls the servers directly."""
    environment = create_certificates()
    serve(f"{shlex.quote(CHANCERY)} dev cluster --upstream-ca ca.pem --allow-network 127.0.0.1/32", 7443)
    os.environ["CHANCERY_PROFILE"] = str(Path("cluster/profile").resolve())
    environment |= start_web()
    if "plain_http" in scenarios:
        connect("plain", f"--url {NGINX_PLAIN} {BEARER} --key-variable PLAIN_KEY", SECRET)
        environment["PLAIN_KEY"] = SECRET
        connect("open", f"--url {NGINX_NO_SECRET} --no-secret")
    if "gitea" in scenarios:
        environment |= start_gitea()
    if "s3" in scenarios:
        environment |= start_minio()
    return environment
