"""Starts the servers and a cluster in the current directory, and runs sdks.py as an agent."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import boto3
from fixtures import S3, SECRET
from servers import BEARER, CHANCERY, chancery, create_certificates, run, serve, start_minio

import benchmark

HERE = Path(__file__).parent
MODELS = "tool=@models(model=small|tiny)"
# The host, options and rules of each connection that apis.py serves.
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
HOSTS = [host for host, _, _ in CONNECTIONS.values()]


def start_apis() -> None:
    names = ",".join(f"DNS:{host}" for host in HOSTS)
    run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout apis.key -out apis.pem "
        f"-subj /CN=apis -CA ca.pem -CAkey ca.key -addext subjectAltName={names} "
        "-addext basicConstraints=CA:FALSE"
    )
    serve(shlex.join([sys.executable, str(HERE / "apis.py")]), 8443)
    for name, (_, options, rules) in CONNECTIONS.items():
        chancery(f"connection add {name} {options}", SECRET)
        if name == "payments":
            chancery(f"connection routes payments --file {shlex.quote(str(HERE / 'payments.toml'))}")
        chancery(f"allow agent 'connection:{name} {rules}'")


def test_sdks() -> int:
    start_apis()
    session = boto3.Session(*start_minio().values(), region_name="us-east-1")
    s3 = session.client("s3", endpoint_url=S3, verify="ca.pem")
    outside = {("side-a", "payroll.csv"), ("side-b", "reports/payroll.csv")}
    for bucket, key in outside:
        s3.put_object(Bucket=bucket, Key=key, Body=b"private")
    for grant in FURTHER_GRANTS:
        chancery(f"allow agent 'connection:{grant}'")
    status = subprocess.call(
        [CHANCERY, "agent", "run", "agent", "--", sys.executable, str(HERE / "sdks.py"), *sys.argv[1:]]
    )
    for bucket, key in outside:
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"private"
    return status


def main() -> int:
    create_certificates()
    Path("www").mkdir()
    shutil.copy(HERE / "nginx.conf", ".")
    serve("nginx -e stderr -p . -c nginx.conf", 8441)
    options = "--upstream-ca ca.pem --allow-network 127.0.0.1/32"
    options += "".join(f" --connect-to {host}:443=127.0.0.1:8443" for host in HOSTS)
    serve(f"{shlex.quote(CHANCERY)} dev cluster {options}", 7443)
    os.environ["CHANCERY_PROFILE"] = str(Path("cluster/profile").resolve())
    return benchmark.compare() if sys.argv[1:] == ["benchmark"] else test_sdks()


if __name__ == "__main__":
    sys.exit(main())
