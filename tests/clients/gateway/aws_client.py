"""boto3, configured only by its environment: objects, a multipart upload, and requests for credentials."""

import io
import random

import boto3  # type: ignore[import-untyped]
from botocore.exceptions import ClientError  # type: ignore[import-untyped]

s3, sts, iam = boto3.client("s3"), boto3.client("sts"), boto3.client("iam")
print(sts.get_caller_identity()["Arn"])

s3.create_bucket(Bucket="reports", CreateBucketConfiguration={"LocationConstraint": s3.meta.region_name})
keys = ["2026/a b+c=d&e.txt", "2026/plain.txt", "2026/résumé 日本.txt"]
for key in keys:
    s3.put_object(Bucket="reports", Key=key, Body=key.encode(), Metadata={"note": "two  spaces"})
    assert s3.get_object(Bucket="reports", Key=key)["Body"].read() == key.encode()
for prefix, expected in ("2026/", keys), ("2026/résumé 日", keys[2:]):
    listed = s3.list_objects_v2(Bucket="reports", Prefix=prefix)["Contents"]
    assert [entry["Key"] for entry in listed] == expected, listed

large = random.randbytes(40 << 20)
s3.upload_fileobj(io.BytesIO(large), "reports", "large")
stored = s3.get_object(Bucket="reports", Key="large")
assert stored["ETag"].endswith('-5"'), "it was not uploaded in five parts"
assert stored["Body"].read() == large

for call, arguments in (
    (sts.assume_role, {"RoleArn": "arn:aws:iam::123456789012:role/agents", "RoleSessionName": "mine"}),
    (sts.get_session_token, {}),
    (iam.create_access_key, {"UserName": "federation"}),
):
    try:
        call(**arguments)
    except ClientError as error:
        print(error.operation_name, error.response["ResponseMetadata"]["HTTPHeaders"]["chancery-reason"])
    else:
        raise AssertionError(f"{call.__name__} was not refused")
