"""A real MinIO behind the connection `s3`. The certificate must name s3.test and web.test."""

import base64
import os

import boto3  # type: ignore[import-untyped, import-not-found, unused-ignore]
from botocore.config import Config  # type: ignore[import-untyped, import-not-found, unused-ignore]

from harness.cluster import chancery
from harness.processes import serve
from harness.web import Handler, Server

S3 = "https://s3.test:8445"
ROLE = "arn:aws:iam::123456789012:role/agents"


def start_minio() -> dict[str, str]:
    """Creates the buckets side-a and side-b, and returns the environment of MinIO's administrator.

    MinIO checks the gateway's signatures. A stand-in for STS returns a real MinIO session.
    """
    password = base64.b32encode(os.urandom(20)).decode()
    settings = f"MINIO_BROWSER=off MINIO_UPDATE=off MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD={password}"
    serve("minio", f"env {settings} minio server --address 127.0.0.1:8445 --certs-dir . minio", 8445)
    session = boto3.Session("admin", password, region_name="us-east-1")
    options = {"endpoint_url": S3, "verify": "ca.pem", "config": Config(retries={"max_attempts": 10})}
    for side in "ab":
        session.client("s3", **options).create_bucket(Bucket=f"side-{side}")
    sts = session.client("sts", **options)
    keys = sts.assume_role(RoleArn=ROLE, RoleSessionName="tester", DurationSeconds=43200)["Credentials"]
    keys["Expiration"] = keys["Expiration"].isoformat()
    xml = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
    for name in "Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse":
        xml = f"<{name}>{xml}</{name}>"

    class Sts(Handler):
        def respond(self) -> None:
            self.read_body()
            self.send(200, {"Content-Type": "text/xml"}, xml.encode())

    token_url = f"https://web.test:{Server(Sts).server_port}/"
    chancery("settings set --issuer-url https://web.test")
    provider = f"--set region=us-east-1 --set role-arn={ROLE} --set token-url={token_url}"
    chancery(f"connection add s3 --preset aws --host s3.test:8445 {provider}")
    return {"AWS_ACCESS_KEY_ID": "admin", "AWS_SECRET_ACCESS_KEY": password}
