"""Generates one scenario's cases from a seed, runs them, and prints each result as a line of JSON."""

import contextlib
import gzip
import io
import json
import os
import queue
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote, urlencode

from clients import CLIENTS, IS_DIRECT, Request, Result, scrubbed
from fixtures import (
    AMBIGUOUS_WORDS,
    GRPC,
    NGINX_FEW_STREAMS,
    NGINX_HTTP1,
    NGINX_HTTP2,
    NGINX_NO_SECRET,
    NGINX_PLAIN,
    ORIGIN,
    SECRET_FILE,
    SIZES,
    content,
    summary,
)
from harness import SECRET, WORDS
from harness.gitea import GITEA
from harness.processes import eventually

Cases = Iterator[tuple[object, Result]]
NGINX = [NGINX_HTTP1, NGINX_HTTP2]


class Generator(random.Random):
    silence = 0.0

    def size(self) -> int:
        return max(0, self.choice(SIZES) + self.choice([-1, 0, 1, self.randrange(5000)]))

    def byte_range(self, size: int) -> str:
        edges = [0, 1, size // 2, max(0, size - 1), size, size + 5, size + 5000, self.randrange(size + 1)]
        first, last = sorted(self.choices(edges, k=2))
        return self.choice([f"bytes={first}-{last}", f"bytes={first}-", f"bytes=-{last + 1}"])

    def request(self, path: str, servers: list[str] = NGINX, clients: list[str] = CLIENTS) -> Request:
        return Request(self.choice(clients), self.choice(servers) + path)

    def upload(self, request: Request) -> Request:
        request.method, request.upload = self.choice(["POST", "PUT", "PATCH", "DELETE"]), self.size()
        request.is_chunked = self.random() < 0.3
        return request


def without(result: Result, *names: str) -> Result:
    return {name: value for name, value in result.items() if name not in names}


def command(*words: str, directory: str = ".") -> Result:
    """Runs a program, which must succeed on the direct side."""
    done = subprocess.run(words, capture_output=True, cwd=directory, timeout=300)
    assert not (IS_DIRECT and done.returncode), done
    return {"error": done.stderr[-300:].decode()} if done.returncode else {"output": summary(done.stdout)}


def ranges(generate: Generator) -> Cases:
    for _ in range(30):
        size = generate.choice(SIZES[1:])
        request = generate.request(f"/{generate.choice(['files'] * 5 + ['whole'])}/{size}")
        request.method = generate.choice(["GET"] * 5 + ["HEAD"])
        conditions = [{}, {}, {}, {}, {"If-Range": '"old"'}, {"If-None-Match": "*"}, {"If-Match": '"old"'}]
        request.headers = {"Range": generate.byte_range(size)} | generate.choice(conditions)
        result = request.send()
        if result.get("status") == 416:
            result = {name: result.get(name) for name in ("status", "content-range")}
        yield request, result
    request = generate.request("/origin")
    request.headers = {"Range": generate.choice(["items=0-9", "id ..; max=10"])}
    yield request, request.send()
    options = ["--http-url", generate.choice(NGINX), "--offset", str(generate.randrange(1 << 20))]
    yield options, command("rclone", "cat", f":http:files/{1 << 20}", "--count=100", *options)


def secret_in_ranges(generate: Generator) -> Cases:
    for _ in range(10):
        first = generate.randrange(290, 345)
        last = first + generate.randrange(20)
        request = generate.request("/files/secret")
        request.headers = {"Range": f"bytes={first}-{last}"}
        result = request.send()
        if IS_DIRECT:
            assert result["body"] == summary(SECRET_FILE[first : last + 1])
            result["body"] = summary(scrubbed(SECRET_FILE)[first : last + 1])
        yield request, result


def responses(generate: Generator) -> Cases:
    for _ in range(30):
        framing = generate.choice(["length", "chunked", "close"])
        query = {
            "size": generate.size(),
            "status": generate.choice([200, 200, 200, 201, 204, 302, 304, 401, 404, 429, 500, 503]),
            "framing": framing,
            "end": generate.choice(["keep", "keep", "close", "close" if framing == "close" else "cut"]),
        }
        request = generate.request(f"/origin?{urlencode(query)}", [*NGINX, ORIGIN])
        request.method = generate.choice(["GET", "GET", "GET", "HEAD", "OPTIONS", "POST"])
        request.headers = {"X-Test": generate.choice(["a, b", "é", "a\tb", "x" * 3000])}
        yield request, request.send()
    # This server closes without TLS's `close_notify`.
    request = generate.request(f"/origin?size={generate.size()}&framing=close", [ORIGIN], ["urllib"])
    yield request, request.send()
    request = generate.request("/origin", [NGINX_HTTP2, NGINX_HTTP1], CLIENTS[:2])
    request.headers = {f"X-Test-{number}": "1" for number in range(generate.randrange(90))}
    yield request, request.send()


def encodings(generate: Generator) -> Cases:
    for _ in range(10):
        query = {
            "size": generate.size(),
            "coding": generate.choice(["gzip", "deflate"]),
            "framing": generate.choice(["length", "chunked"]),
        }
        path = generate.choice([f"/compressed/{generate.choice(SIZES)}", f"/origin?{urlencode(query)}"])
        request = generate.request(path, clients=[f"{curl} --compressed" for curl in CLIENTS[:2]])
        yield request, without(request.send(), "content-encoding", "content-length", "etag", "accept-ranges")


def uploads(generate: Generator) -> Cases:
    for _ in range(15):
        request = generate.upload(generate.request("/origin", [*NGINX, ORIGIN]))
        request.headers = generate.choice([{}, {"Expect": "100-continue"}, {"Content-Encoding": "gzip"}])
        # Without a gateway, curl can hang on an empty chunked body with `Expect`.
        request.is_chunked &= request.upload != 0 or "Expect" not in request.headers
        yield request, request.send()


def early_responses(generate: Generator) -> Cases:
    for _ in range(15):
        path = f"/early/{generate.choice(['denied', 'moved', 'limited'])}"
        request = generate.upload(generate.request(path))
        request.upload, request.is_chunked = generate.size() + generate.choice([0, 3 << 20, 12 << 20]), False
        # Some versions of curl lose nginx's early HTTP/2 response even without a gateway.
        request.client, client = "urllib" if IS_DIRECT else request.client, request.client
        yield (client, request.method, request.url, request.upload), request.send()
    for client in CLIENTS:
        # The proxy refuses the first header, and the gateway the second.
        for name in "Authorization", "Cookie":
            request = Request(
                client, f"{ORIGIN}/origin", "PUT", {name: "foreign"}, (3 << 20) + generate.size()
            )
            yield (
                request,
                {"reason": "FOREIGN_CREDENTIAL" if IS_DIRECT else request.send().get("chancery-reason")},
            )


def declined_requests(generate: Generator) -> Cases:
    """The gateway puts these on one HTTP/2 connection, which nginx limits or closes."""
    servers = [NGINX_FEW_STREAMS] * 20 + [NGINX_HTTP2] * 20
    requests = [generate.upload(Request("urllib", f"{server}/origin")) for server in servers]
    with ThreadPoolExecutor(20) as pool:
        yield from zip(requests, pool.map(Request.send, requests), strict=True)


def urls(generate: Generator) -> Cases:
    for word in WORDS:
        targets = [f"{quote(word)}?q={quote(word)}"]
        if word.isprintable() and " " not in word:
            targets += [f"?q={word}", word]
        for target in targets:
            request = generate.request(f"/target/{target}", clients=CLIENTS[: 3 if target.isascii() else 2])
            result = without(request.send(), "content-length")
            for character in '<>"`':
                result["body"] = str(result.get("body")).replace(quote(character), character)
            yield request, {"status": 400} if result.get("status") == 400 else result
    for word in AMBIGUOUS_WORDS:
        request = generate.request(f"/target/{quote(word)}")
        yield request, {"reason": "INVALID_TARGET" if IS_DIRECT else request.send().get("chancery-reason")}


def forms(generate: Generator) -> Cases:
    """The placeholder in `token` must not reach the server."""
    key = os.environ["WEB_KEY"]
    fields = [urlencode({"text": word}) for word in generate.sample(WORDS, 3)]
    position = generate.randrange(4)
    form = "&".join(fields[:position] + ([] if IS_DIRECT else [f"token={key}"]) + fields[position:])
    yield fields, command("curl", "--fail", "--oauth2-bearer", key, "--data", form, f"{ORIGIN}/origin")


def whole_urls(generate: Generator) -> Cases:
    """Sends the URL to the proxy without `CONNECT`, as axios does."""
    url = f"{generate.choice(NGINX)}/origin?size={generate.size()}"
    request = Request("curl", url)
    if not IS_DIRECT:
        request.client = f"curl --proxy {os.environ['HTTPS_PROXY']} --request-target {url}"
        request.url = url.replace("https:", "http:")
    yield url, request.send()


def plain_http(generate: Generator) -> Cases:
    for client in "curl", "curl --proxytunnel", "urllib":
        request = generate.upload(Request(client, f"{NGINX_PLAIN}/origin"))
        yield request, request.send("PLAIN_KEY")
        # This port belongs to no connection.
        request = generate.upload(Request(client, "http://web.test:8439/origin"))
        request.headers = {"Authorization": f"Bearer {SECRET}"}
        yield request, request.send()
    for server in ["http://web.test:8439", ORIGIN] * 4:
        # Without a proxy, urllib loses this response to a large upload.
        request = Request("urllib", f"{server}/origin?early=1", "PUT", upload=0 if IS_DIRECT else 8 << 20)
        yield request.url, request.send()
    url = f"{NGINX_NO_SECRET}/origin?size={generate.size()}&coding=gzip"
    yield url, command("curl", "--silent", url)


def chat(messages: list[bytes], compression: str, timeout: float) -> Result:
    """Sends each gRPC message only after the reply to the previous one."""
    import grpc

    outbox: queue.Queue[bytes | None] = queue.Queue()
    key = f"Bearer {os.environ['WEB_KEY']}"
    metadata = [("authorization", key), ("compression", compression), ("echo-bin", b"\0\xff")]
    with grpc.secure_channel(GRPC, grpc.ssl_channel_credentials()) as channel:
        call = channel.stream_stream("/test.Echo/Chat")(
            iter(outbox.get, None), timeout, metadata, compression=grpc.Compression[compression]
        )
        replies = []
        with contextlib.suppress(grpc.RpcError):
            for message in messages:
                outbox.put(message)
                replies.append(summary(scrubbed(next(call))))
        outbox.put(None)
        status = [call.code().name, call.details(), repr(call.trailing_metadata())]
        return {"replies": replies, "status": status}


def grpc_streams(generate: Generator) -> Cases:
    for compression in "NoCompression", "Gzip", "Deflate":
        messages = [content(generate.size() // 2), b"", b"a" * 5000, b"secret"]
        messages.append(SECRET[: generate.randrange(1, 9)].encode())
        generate.shuffle(messages)
        messages += generate.choice([[], [b"fail"]])
        yield (compression, list(map(summary, messages))), chat(messages, compression, 30)


def silences(generate: Generator) -> Cases:
    timeout = generate.silence + 60
    with ThreadPoolExecutor(8) as pool:
        messages = [b"first.", b"sleep %f " % generate.silence]
        calls = {"gRPC": pool.submit(chat, messages, "NoCompression", timeout)}
        for server in *NGINX, ORIGIN:
            seconds = generate.uniform(0.5, 1) * generate.silence
            request = generate.request(f"/origin?size=100&framing=chunked&silence={seconds}", [server])
            calls[str(request)] = pool.submit(request.send, timeout=timeout)
        yield from ((case, call.result()) for case, call in calls.items())
    yield "keep-alive", {"is on": IS_DIRECT or has_keepalive()}


def has_keepalive() -> bool:
    """Whether the gateway's pooled socket has the timer, which shows only once all data is acknowledged."""
    Request("urllib", f"{ORIGIN}/origin").send()
    for _ in range(100):
        if b"keepalive" in subprocess.check_output(["ss", "-Htno", "dport", "=", ":8443"]):
            return True
        time.sleep(0.1)
    return False


def gitea(generate: Generator) -> Cases:
    name = f"bot/{os.environ['SIDE']}{generate.getrandbits(32)}"
    url = GITEA.replace("//", f"//bot:{os.environ['GITEA_TOKEN']}@") + f"/{name}.git"
    create = ["--data", f"name={name[4:]}&private=true", f"{GITEA}/api/v1/user/repos"]
    yield (
        "create",
        without(command("curl", "--fail", "--oauth2-bearer", os.environ["GITEA_TOKEN"], *create), "output"),
    )
    source, clone = tempfile.mkdtemp(), tempfile.mkdtemp()
    files = {word.replace("/", "-"): generate.size() // 8 for word in generate.sample(WORDS, 4)}
    files |= {"large": generate.randrange(1 << 20, 2 << 20), "object.lfs": generate.size() + 1}
    for file, size in files.items():
        Path(source, file).write_bytes(content(size))
    for step in "init -b main", "lfs install", "lfs track *.lfs", "add .", "commit -m files":
        command("git", "-c", "user.name=a", "-c", "user.email=a@git.test", *step.split(), directory=source)
    yield ("push", files), without(command("git", "push", url, "main", directory=source), "output")
    options = generate.choice([[], ["--depth=1"], ["--filter=blob:none"], ["-c", "http.version=HTTP/1.1"]])
    yield ("clone", options), command("git", "clone", *options, url, clone)
    yield "compare", command("diff", "-r", "--exclude=.git", source, clone)
    # Gitea reports an empty repository until a background task has processed the push.
    probe = Request("urllib", f"{GITEA}/api/v1/repos/{name}/media/.gitattributes")
    eventually(lambda: probe.send("GITEA_TOKEN").get("status") != 404)
    for file, size in files.items():
        request = generate.request(f"/api/v1/repos/{name}/media/{quote(file)}", [GITEA])
        request.headers = generate.choice([{}, {"Range": generate.byte_range(size)}])
        result = request.send("GITEA_TOKEN")
        compared = ["error", "status"] + ["body", "content-range", "etag"] * (result.get("status") != 416)
        yield (file, size, request.client, request.headers), {key: result.get(key) for key in compared}


def s3(generate: Generator) -> Cases:
    import boto3
    from botocore.config import Config
    from botocore.exceptions import BotoCoreError, ClientError
    from harness.minio import S3

    client = boto3.client("s3", "us-east-1", endpoint_url=S3, config=Config(retries={"max_attempts": 0}))
    bucket = f"side-{os.environ['SIDE']}"

    def call(operation: str, **arguments: object) -> Result:
        try:
            response = getattr(client, operation)(**{"Bucket": bucket} | arguments)
            body = summary(response["Body"].read()) if "Body" in response else None
        except ClientError as error:
            return {"error": error.response["Error"]["Code"]}
        except BotoCoreError as error:
            return {"error": type(error).__name__}
        names = "ETag ContentRange ContentLength ContentEncoding AcceptRanges Metadata KeyCount"
        return {"body": body} | {name: response.get(name) for name in names.split()}

    for word in WORDS:
        key, size = f"keys/{word}", generate.size() // 16
        yield ("put", key, size), call("put_object", Key=key, Body=content(size), Metadata={"a_b": "c  d"})
        part = generate.byte_range(size)
        yield ("get", key, size, part), call("get_object", Key=key, Range=part)
        yield ("list", key), call("list_objects_v2", Prefix=key)
    body = gzip.compress(content(generate.size()), mtime=0)
    yield "put gzip", call("put_object", Key="gzip", Body=body, ContentEncoding="gzip")
    yield "copy", call("copy_object", Key="copy", CopySource=f"{bucket}/gzip")
    for operation in "get_object", "head_object", "delete_object", "get_object":
        yield operation, call(operation, Key="copy")
    body, downloaded = content((9 << 20) + generate.size()), io.BytesIO()
    # Without a gateway, boto3 can lose MinIO's early response to a large upload.
    yield "early response", call("put_object", Bucket="missing", Key="a", Body=b"" if IS_DIRECT else body)
    client.upload_fileobj(io.BytesIO(body), bucket, "multipart")
    client.download_fileobj(bucket, "multipart", downloaded)
    yield "multipart", {"body": summary(downloaded.getvalue())}
    options = ["--s3-env-auth", "--s3-provider=Minio", f"--s3-endpoint={S3}", "--count=100"]
    options.append(f"--offset={generate.randrange(len(body))}")
    yield options, command("env", "-u", "AWS_CA_BUNDLE", "rclone", "cat", f":s3:{bucket}/multipart", *options)


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        *(ranges, secret_in_ranges, responses, encodings, uploads, early_responses, declined_requests),
        *(urls, forms, whole_urls, plain_http, grpc_streams, silences, gitea, s3),
    )
}


def main(name: str, seed: str, rounds: str, silence: str) -> None:
    generate = Generator(f"{seed} {name}")
    generate.silence = float(silence)
    for _ in range(1 if name == "silences" else int(rounds)):
        for case, result in SCENARIOS[name](generate):
            print(json.dumps([str(case)[:300], result]))


if __name__ == "__main__":
    main(*sys.argv[1:])
