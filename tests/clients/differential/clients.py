"""HTTP clients. Each returns what its user would see, without the intended differences."""

import http.client
import os
import ssl
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from fixtures import content, summary
from harness import SECRET

Result = dict[str, object]
CLIENTS = ["curl --http1.1", "curl --http2", "urllib"]
# These describe one connection or one moment.
IGNORED_HEADERS = {"connection", "keep-alive", "transfer-encoding", "date"}
IS_DIRECT = os.environ.get("SIDE") == "a"


@dataclass
class Request:
    client: str
    url: str
    method: str = "GET"
    headers: dict[str, str] = field(default_factory=dict)
    upload: int | None = None
    is_chunked: bool = False

    def send(self, key: str = "WEB_KEY", timeout: float = 60) -> Result:
        headers = {"Authorization": f"Bearer {os.environ[key]}"} | self.headers
        if self.upload is not None:
            headers["Content-Type"] = "application/octet-stream"
        return self.urllib(headers, timeout) if self.client == "urllib" else self.curl(headers, timeout)

    def curl(self, headers: dict[str, str], timeout: float) -> Result:
        with tempfile.TemporaryDirectory() as directory:
            head, upload = Path(directory, "head"), Path(directory, "upload")
            command = [*self.client.split(), "--silent", "--globoff", "--max-time", str(timeout), self.url]
            command += ["--head"] if self.method == "HEAD" else ["--request", self.method]
            command += [
                "--dump-header",
                str(head),
                *(f"-H{name}: {value}" for name, value in headers.items()),
            ]
            if self.upload is not None:
                upload.write_bytes(content(self.upload))
                command += ["--data-binary", f"@{upload}"]
                command += ["-HTransfer-Encoding: chunked"] * self.is_chunked
            done = subprocess.run(command, capture_output=True)
            if done.returncode:
                return {"error": "timeout" if done.returncode == 28 else "broken"}
            status, *lines = head.read_text("latin-1").strip().split("\n\n")[-1].split("\n")
        fields = (line.partition(":")[::2] for line in lines)
        return result(int(status.split()[1]), fields, b"" if self.method == "HEAD" else done.stdout)

    def urllib(self, headers: dict[str, str], timeout: float) -> Result:
        data = None if self.upload is None else content(self.upload)
        body = [data] if data and self.is_chunked else data
        try:
            request = urllib.request.Request(self.url, body, headers, method=self.method)
            with opener().open(request, timeout=timeout) as response:
                return result(response.status, response.headers.items(), response.read())
        except (OSError, http.client.HTTPException) as error:
            return {"error": "timeout" if "timed out" in str(error) else "broken"}


@cache
def opener() -> urllib.request.OpenerDirector:
    """Follows no redirect, and raises no exception for a status."""
    director = urllib.request.OpenerDirector()
    director.add_handler(urllib.request.ProxyHandler())
    director.add_handler(urllib.request.HTTPHandler())
    director.add_handler(urllib.request.HTTPSHandler(context=ssl.create_default_context()))
    return director


def result(status: int, headers: Iterable[tuple[str, str]], body: bytes) -> Result:
    seen: Result = {"status": status, "body": summary(body)}
    for name, value in headers:
        if name.lower() not in IGNORED_HEADERS:
            seen[name.lower()] = f"{seen.get(name.lower(), '')} {value.strip()}".strip()
    return seen


def scrubbed(data: bytes) -> bytes:
    """On the direct side, masks the secret as the gateway must."""
    return data.replace(SECRET.encode(), b"*" * len(SECRET)) if IS_DIRECT else data
