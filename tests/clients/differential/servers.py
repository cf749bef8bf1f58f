"""Starts the servers and a cluster in the current directory, and adds a connection for each server."""

import shlex
import shutil
import sys
from pathlib import Path

from fixtures import GRPC, NGINX_NO_SECRET, NGINX_PLAIN, SECRET_FILE, SIZES, content
from harness import SECRET
from harness.certificates import create_certificates
from harness.cluster import BEARER, chancery, start_cluster
from harness.gitea import GITEA, start_gitea
from harness.minio import start_minio
from harness.processes import serve

HERE = Path(__file__).parent
ROOT_VARIABLES = "SSL_CERT_FILE CURL_CA_BUNDLE GIT_SSL_CAINFO AWS_CA_BUNDLE GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"


def connect(name: str, options: str, secret: str = "") -> None:
    chancery(f"connection add {name} {options}", secret)
    chancery(f"allow tester 'connection:{name} ANY /'")


def start_web() -> dict[str, str]:
    files = Path("www/files")
    files.mkdir(parents=True)
    for size in SIZES:
        (files / str(size)).write_bytes(content(size))
    (files / "secret").write_bytes(SECRET_FILE)
    shutil.copy(HERE / "nginx.conf", ".")
    serve("nginx", "nginx -e stderr -p . -c nginx.conf", 8442)
    serve("origin", shlex.join([sys.executable, str(HERE / "origin.py")]), 8446)
    hosts = " ".join(f"--host web.test:{port}" for port in (8441, 8442, 8443, 8447)) + f" --host {GRPC}"
    connect("web", f"{hosts} {BEARER} --key-variable WEB_KEY", SECRET)
    return {"WEB_KEY": SECRET}


def start(scenarios: list[str]) -> dict[str, str]:
    """Returns the environment with which a client calls the servers directly."""
    create_certificates(["web.test", "git.test", "s3.test", "grpc.test"])
    environment = dict.fromkeys(ROOT_VARIABLES.split(), str(Path("ca.pem").resolve()))
    start_cluster()
    environment |= start_web()
    if "plain_http" in scenarios:
        connect("plain", f"--url {NGINX_PLAIN} {BEARER} --key-variable PLAIN_KEY", SECRET)
        environment["PLAIN_KEY"] = SECRET
        connect("open", f"--url {NGINX_NO_SECRET} --no-secret")
    if "gitea" in scenarios:
        token = environment["GITEA_TOKEN"] = start_gitea("bot")
        connect("gitea", f"--url {GITEA} --basic bot --key-variable GITEA_TOKEN", token)
    if "s3" in scenarios:
        environment |= start_minio()
        chancery("allow tester 'connection:s3 ANY /'")
    return environment
