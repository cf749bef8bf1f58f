"""Starts the servers and a cluster in the current directory, and runs sdks.py as an agent.

Without arguments, costs.py follows.
`benchmark` runs benchmark.py instead, and a name in `SCRIPTS` runs that script.
"""

import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import benchmark
import boto3
from harness import SECRET
from harness.apis import ApiHandler, Apis
from harness.certificates import create_certificates
from harness.cluster import BEARER, LOCAL_UPSTREAMS, chancery, start_cluster, stop_cluster
from harness.minio import S3, start_minio
from harness.models import Json, Turn
from harness.processes import serve
from mcp_hosts import SERVERS, note

HERE = Path(__file__).parent
SCRIPTS = {
    "providers": "provider_operations.py",
    "routes": "route_files.py",
    "costs": "costs.py",
    "streams": "stream_benchmark.py",
}
MODELS = "tool=@models(model=small|tiny)"
# The host, options and rules of each connection.
CONNECTIONS = {
    "openai": ("api.openai.com", "--preset openai", MODELS),
    "anthropic": ("api.anthropic.com", "--preset anthropic", MODELS),
    "gemini": ("generativelanguage.googleapis.com", "--preset gemini", MODELS),
    "azure": ("azure.test", "--preset azure-openai --url https://azure.test", MODELS),
    "bedrock": ("bedrock-runtime.us-east-1.amazonaws.com", "--preset bedrock --set region=us-east-1", MODELS),
    "openrouter": ("openrouter.ai", "--preset openrouter", "tool=generate(model=small)"),
    "slack": ("slack.com", "--preset slack", "tool=@post(channel=C0123)"),
    "payments": (
        "pay.test",
        f"--host pay.test {BEARER} --key-variable PAYMENTS_KEY",
        "tool=refunds.create(amount<=100)",
    ),
    "docs": ("events.test", "--preset mcp --url https://events.test/mcp", "tool=search tool=fetch"),
    "wiki": ("json.test", "--preset mcp --url https://json.test/mcp", "tool=search"),
}
# A second grant at the same connection adds to the first.
FURTHER_GRANTS = [
    "openrouter tool=generate(model=tiny)",
    "wiki tool=fetch",
    "s3 tool=@s3-read-write(bucket=side-a,key~reports/*)",
]
HOSTS = [host for host, _, _ in CONNECTIONS.values() if host not in SERVERS]
# Enough for the parser of every SDK that calls something other than a model.
ANSWER = {
    "ok": True,
    "data": [{"embedding": [0.5]}],
    "file_id": "F1",
    "files": [{"id": "F1"}],
    "upload_url": "https://slack.com/upload/v1/a",
}


class Noting(ApiHandler):
    """Notes each request and each WebSocket message in `forwarded`."""

    def respond(self) -> None:
        if not self.headers["Upgrade"]:
            note()
        super().respond()

    def turn(self, request: Json) -> Turn:
        if self.headers["Upgrade"]:
            note()
        return super().turn(request)

    def respond_to_other_path(self) -> None:
        self.send_json(ANSWER)


def add_connections() -> None:
    serve("mcp", shlex.join([sys.executable, str(HERE / "mcp_hosts.py")]), 8443)
    for name, (_, options, rules) in CONNECTIONS.items():
        chancery(f"connection add {name} {options}", SECRET)
        if name == "payments":
            chancery(f"connection routes payments --file {shlex.quote(str(HERE / 'payments.toml'))}")
        chancery(f"allow agent 'connection:{name} {rules}'")


def test_sdks() -> int:
    add_connections()
    session = boto3.Session(*start_minio().values(), region_name="us-east-1")
    s3 = session.client("s3", endpoint_url=S3, verify="ca.pem")
    outside = {("side-a", "payroll.csv"), ("side-b", "reports/payroll.csv")}
    for bucket, key in outside:
        s3.put_object(Bucket=bucket, Key=key, Body=b"private")
    for grant in FURTHER_GRANTS:
        chancery(f"allow agent 'connection:{grant}'")
    status = subprocess.call(
        ["chancery", "agent", "run", "agent", "--", sys.executable, str(HERE / "sdks.py"), *sys.argv[1:]]
    )
    for bucket, key in outside:
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"private"
    return status


def main() -> int:
    if sys.argv[1:] and sys.argv[1] in SCRIPTS:
        return subprocess.call([sys.executable, str(HERE / SCRIPTS[sys.argv[1]]), *sys.argv[2:]])
    create_certificates([*HOSTS, *SERVERS, "s3.test", "web.test"])
    routes = [Apis(Noting).routes(HOSTS), *(f"--connect-to {host}:443=127.0.0.1:8443" for host in SERVERS)]
    start_cluster(" ".join([LOCAL_UPSTREAMS, *routes]))
    if sys.argv[1:]:
        return benchmark.compare() if sys.argv[1:] == ["benchmark"] else test_sdks()
    status = test_sdks()
    stop_cluster()
    return status or subprocess.call([sys.executable, str(HERE / "costs.py")], cwd=tempfile.mkdtemp())


if __name__ == "__main__":
    sys.exit(main())
