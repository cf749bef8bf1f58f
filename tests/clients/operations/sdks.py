"""Runs unmodified SDKs under the grants in main.py."""

import asyncio
import io
import os
import subprocess
import unittest
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import anthropic
import boto3
import mcp
import openai
import slack_sdk
import stripe
from google import genai
from harness import WORDS
from harness.minio import S3

MESSAGES = [{"role": "user", "content": 'Is {"model": "large"} valid?'}]


def forwarded() -> int:
    Path("forwarded").touch()
    return Path("forwarded").stat().st_size


class Operations(unittest.TestCase):
    @contextmanager
    def refused(self, cause: str) -> Iterator[None]:
        before = forwarded()
        with self.subTest(cause):
            with self.assertRaisesRegex(Exception, "Chancery: ") as raised:
                yield
            self.assertIn(cause, str(raised.exception))
            self.assertEqual(forwarded(), before)

    def check_models(self, operation: str, call: Callable[..., object]) -> None:
        before = forwarded()
        call(model="small")
        call(model="tiny")
        self.assertEqual(forwarded(), before + 2)
        with self.refused(f"tool={operation}(model=large)"):
            call(model="large")

    def test_openai(self) -> None:
        client = openai.OpenAI()
        self.check_models("generate", partial(client.chat.completions.create, messages=MESSAGES))
        self.check_models("generate", partial(client.responses.create, input="a" * (6 << 20)))
        self.check_models("embed", partial(client.embeddings.create, input=["a"]))
        self.check_models("media", partial(client.audio.transcriptions.create, file=("a.wav", b"a" * 99999)))
        client.models.list()
        with self.refused("with this `model`"):
            client.responses.create(model="small", tools=[{"type": "image_generation", "model": "large"}])
        with self.refused("may have at most"):
            client.responses.create(model="small", input="a" * (33 << 20))
        with self.refused("batches.write"):
            client.batches.create(completion_window="24h", endpoint="/v1/responses", input_file_id="a")
        with self.refused("admin.credentials"):
            client.realtime.client_secrets.create()

    def test_openai_websocket(self) -> None:
        with openai.OpenAI().responses.connect() as socket:

            def create(model: str) -> None:
                socket.send({"type": "response.create", "model": model, "input": MESSAGES})
                progress = "response.created", "response.output_", "response.content_"
                event = next(it for it in iter(socket.recv, None) if not it.type.startswith(progress))
                assert event.type == "response.completed", event

            self.check_models("generate", create)
            create("small")

    def test_azure(self) -> None:
        client = openai.AzureOpenAI(api_version="2025-04-01-preview")
        self.check_models("generate", partial(client.chat.completions.create, messages=MESSAGES))
        self.check_models("generate", partial(client.responses.create, input=MESSAGES))

    def test_openrouter_with_a_grant_for_each_model(self) -> None:
        client = openai.OpenAI(
            base_url=os.environ["OPENROUTER_BASE_URL"], api_key=os.environ["OPENROUTER_API_KEY"]
        )
        self.check_models("generate", partial(client.responses.create, input="a" * (3 << 20)))
        with self.refused("with this `model`"):
            client.chat.completions.create(model="small", messages=MESSAGES, extra_body={"models": ["large"]})
        with self.assertRaisesRegex(Exception, "426"), client.responses.connect():
            pass

    def test_anthropic(self) -> None:
        client = anthropic.Anthropic()
        self.check_models("generate", partial(client.messages.create, messages=MESSAGES, max_tokens=9))
        self.check_models("tokens.count", partial(client.messages.count_tokens, messages=MESSAGES))
        with self.refused("with this `model`"):
            client.beta.messages.create(
                model="small", messages=MESSAGES, max_tokens=9, fallbacks=[{"model": "large"}]
            )

    def test_gemini(self) -> None:
        client = genai.Client()
        self.check_models("generate", partial(client.models.generate_content, contents="a"))
        self.check_models("embed", partial(client.models.embed_content, contents="a"))

    def test_bedrock(self) -> None:
        client = boto3.client("bedrock-runtime")
        self.check_models("generate", lambda model: client.converse(modelId=model))
        self.check_models("generate", lambda model: client.invoke_model(modelId=model, body="{}"))

    def test_slack_from_python(self) -> None:
        client = slack_sdk.WebClient(os.environ["SLACK_BOT_TOKEN"])
        client.auth_test()
        client.chat_postMessage(channel="C0123", text="a&channel=b")
        client.reactions_add(channel="C0123", name="eyes", timestamp="1.2")
        client.files_upload_v2(channel="C0123", content="a")
        with self.refused("tool=chat.postMessage(channel=C0999)"):
            client.chat_postMessage(channel="C0999", text="a")
        with self.refused("with this `channel`"):
            client.files_completeUploadExternal(files=[{"id": "F1"}], channel_id="C0123", channels=["C0999"])
        with self.refused("conversations.history"):
            client.conversations_history(channel="C0123")

    def test_slack_from_node(self) -> None:
        def post(channel: str) -> None:
            command = ["node", str(Path(__file__).with_name("slack.cjs")), channel]
            done = subprocess.run(command, capture_output=True, text=True, timeout=120)
            assert done.returncode == 0, done.stderr

        post("C0123")
        with self.refused("tool=chat.postMessage(channel=C0999)"):
            post("C0999")

    def test_s3_within_the_prefix(self) -> None:
        bucket = boto3.resource("s3", endpoint_url=S3).Bucket("side-a")
        bucket.meta.client.head_bucket(Bucket="side-a")
        # MinIO has no empty segments.
        keys = [f"reports/{word}" for word in WORDS if "//" not in word]
        for key in keys:
            with self.subTest(key):
                bucket.put_object(Key=key, Body=key)
                bucket.copy({"Bucket": "side-a", "Key": key}, "reports/copy")
                self.assertEqual(bucket.Object("reports/copy").get()["Body"].read().decode(), key)
        large, downloaded = os.urandom(9 << 20), io.BytesIO()
        bucket.upload_fileobj(io.BytesIO(large), "reports/large")
        bucket.copy({"Bucket": "side-a", "Key": "reports/large"}, "reports/copy")
        bucket.download_fileobj("reports/copy", downloaded)
        self.assertTrue(downloaded.getvalue() == large)
        bucket.Object("reports/large").initiate_multipart_upload().abort()
        bucket.Object("reports/large").delete()
        listing = bucket.objects.filter(Prefix="reports/")
        self.assertCountEqual([it.key for it in listing.page_size(7)], [*keys, "reports/copy"])
        listing.delete()
        self.assertEqual(list(listing), [])

    def test_s3_outside_the_prefix(self) -> None:
        client = boto3.client("s3", endpoint_url=S3)
        inside, other = {"Key": "reports/a"}, {"Key": "payroll.csv"}
        part = {"UploadId": "a", "PartNumber": 1, "CopySource": "side-a/payroll.csv"}
        calls: list[tuple[str, dict[str, object], str]] = [
            ("get_object", {**other}, "tool=s3.read(bucket=side-a,key=payroll.csv)"),
            ("put_object", {**other}, "`s3.write` with this `key`"),
            ("put_object", {**inside, "Bucket": "side-b"}, "with this `bucket`"),
            ("list_objects_v2", {"Prefix": "reports"}, "`s3.list` with this `key`"),
            ("list_object_versions", {}, "`s3.list` with this `key`"),
            ("copy_object", {**inside, "CopySource": "side-b/reports/payroll.csv"}, "`s3.read`"),
            ("copy_object", {**inside, "CopySource": "side-a/reports/../payroll.csv"}, "segments"),
            ("upload_part_copy", {**inside, **part}, "`s3.read`"),
            ("delete_objects", {"Delete": {"Objects": [inside, other]}}, "`s3.delete`"),
            ("delete_objects", {"Delete": {"Objects": [{"Key": "reports/../payroll.csv"}]}}, "`s3.delete`"),
            ("put_object", {**inside, "ACL": "public-read"}, "admin.s3.objects"),
            ("put_object_acl", {**inside, "ACL": "public-read"}, "admin.s3.objects"),
            ("put_bucket_acl", {"ACL": "public-read"}, "admin.s3.buckets"),
            ("put_bucket_policy", {"Policy": "{}"}, "admin.s3.buckets"),
            ("delete_bucket", {}, "admin.s3.buckets"),
        ]
        for method, arguments, cause in calls:
            with self.refused(cause):
                getattr(client, method)(**{"Bucket": "side-a", **arguments})

    def test_refunds_in_forms(self) -> None:
        stripe.enable_telemetry = False
        # Stripe's SDK trusts only its own CA bundle.
        stripe.ca_bundle_path = os.environ["SSL_CERT_FILE"]
        client = stripe.StripeClient(os.environ["PAYMENTS_KEY"], base_addresses={"api": "https://pay.test"})
        client.v1.refunds.create({"charge": "ch_1", "amount": 100, "metadata": {"amount": "999"}})
        with self.refused("with this `amount`"):
            client.v1.refunds.create({"charge": "ch_1", "amount": 101})
        with self.refused("without `amount`"):
            client.v1.refunds.create({"charge": "ch_1"})

    def test_refunds_in_json(self) -> None:
        def post(body: str, query: str = "", content_type: str = "application/json") -> None:
            request = urllib.request.Request(
                f"https://pay.test/v1/refunds{query}", body.encode(), {"Content-Type": content_type}
            )
            try:
                urllib.request.urlopen(request).close()
            except urllib.error.HTTPError as error:
                raise RuntimeError(error.read().decode()) from None

        post('{"amount": 100}')
        for cause, *request in [
            ("tool=refunds.create(amount=101,charge=a)", '{"amount": 101, "charge": "a"}'),
            ("exactly once", '{"amount": 1, "amount": 999}'),
            ("exactly once", '{"amount": 1, "Amount": 999}'),
            ("both the query and the body", '{"amount": 1}', "?amount=999"),
            ("content type", '{"amount": 1}', "", "text/plain"),
            ("may have at most", '{"amount": 1}' + " " * (5 << 20)),
        ]:
            with self.refused(cause):
                post(*request)

    def test_mcp(self) -> None:
        async def use(host: str, mode: str) -> None:
            async with mcp.Client(f"https://{host}/mcp", mode=mode) as client:
                names = [tool.name for tool in (await client.list_tools()).tools]
                self.assertCountEqual(names, ["search", "fetch"])
                with self.refused("tool=erase"):
                    await client.call_tool("erase")
                for name in names:
                    self.assertEqual((await client.call_tool(name)).structured_content, {"result": "done"})

        for host in "events.test", "json.test":
            for mode in "legacy", "auto":
                asyncio.run(use(host, mode))


if __name__ == "__main__":
    unittest.main()
