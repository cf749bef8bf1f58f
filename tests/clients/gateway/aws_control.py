"""Shows that `aws_server.py` refuses a wrong signature and a forged assertion, and accepts the right ones.

aws_control.py PORT CA_FILE
"""

import json
import sys
from pathlib import Path

import boto3  # type: ignore[import-untyped]
from botocore.exceptions import ClientError  # type: ignore[import-untyped]

port, ca = sys.argv[1:]
session = json.loads(Path("sessions.jsonl").read_text().splitlines()[0])


def outcome(service: str, secret: str, operation: str, **arguments: str) -> str:
    client = boto3.client(
        service,
        region_name="eu-west-1",
        endpoint_url=f"https://127.0.0.1:{port}",
        verify=ca,
        aws_access_key_id=session["AccessKeyId"],
        aws_secret_access_key=secret,
        aws_session_token=session["SessionToken"],
    )
    try:
        getattr(client, operation)(**arguments)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return "accepted"


for secret, expected in (session["SecretAccessKey"], "accepted"), ("wrong", "SignatureDoesNotMatch"):
    assert outcome("s3", secret, "put_object", Bucket="reports", Key="a b", Body="text") == expected
    assert outcome("sts", secret, "get_caller_identity") == expected

forged = session["token"].rpartition(".")[0] + "." + "A" * 86
for token, expected in (session["token"], "accepted"), (forged, "InvalidIdentityToken"):
    role = {"RoleArn": "arn:aws:iam::123456789012:role/agents", "RoleSessionName": "control"}
    assert (
        outcome("sts", "unused", "assume_role_with_web_identity", WebIdentityToken=token, **role) == expected
    )
