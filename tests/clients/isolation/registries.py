"""Mock npm, PyPI and Cargo registries.

run.sh points the public registries' host names and a private company host at this one server.
"""

import base64
import gzip
import hashlib
import io
import json
import tarfile
import zipfile
from urllib.parse import unquote

from harness.web import Handler

PRIVATE = "packages.acme.test"
PUBLIC = {"registry.npmjs.org": "npm", "pypi.org": "simple", "index.crates.io": "crates"}
ADDRESS = "127.0.0.9"
TOKEN = "made-up-registry-token"


def tarball(files: dict[str, str]) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, text in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return gzip.compress(archive.getvalue(), mtime=0)


def wheel(name: str, host: str) -> bytes:
    archive, info = io.BytesIO(), f"{name}-1.0.0.dist-info"
    with zipfile.ZipFile(archive, "w") as files:
        for path, text in {
            f"{name}/origin": host,
            f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0.0\n",
            f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
            f"{info}/RECORD": "",
        }.items():
            files.writestr(zipfile.ZipInfo(path), text)
    return archive.getvalue()


class Registry(Handler):
    """Serves a package for any name. Each package has a file `origin` that names the host that served it."""

    # Each request's host and path.
    requests: list[tuple[str, str]]

    def respond(self) -> None:
        self.read_body()
        self.host, path = self.headers["Host"], unquote(self.path)
        self.requests.append((self.host, path))
        kind, _, rest = path.strip("/").partition("/")
        self.base = f"https://{self.host}/{kind}"
        if self.host in ("registry.npmjs.org", "index.crates.io"):
            kind, rest, self.base = PUBLIC[self.host], path.strip("/"), f"https://{self.host}"
        if self.host == PRIVATE and not self.has_token():
            self.send(401, {})
        else:
            {"npm": self.npm, "simple": self.pypi, "crates": self.cargo}[kind](rest)

    def has_token(self) -> bool:
        scheme, _, value = self.headers.get("Authorization", "").rpartition(" ")
        return (base64.b64decode(value).decode() if scheme == "Basic" else value).endswith(TOKEN)

    def npm(self, path: str) -> None:
        name = path.partition("/-/")[0]
        manifest = {"name": name, "version": "1.0.0", "bin": {name.rpartition("/")[2]: "cli.js"}}
        program = "#!/usr/bin/env node\nconsole.log('works')"
        files = {"package.json": json.dumps(manifest), "origin": self.host, "cli.js": program}
        archive = tarball({f"package/{file}": text for file, text in files.items()})
        if path.endswith(".tgz"):
            self.send(200, {}, archive)
            return
        integrity = "sha512-" + base64.b64encode(hashlib.sha512(archive).digest()).decode()
        dist = {"tarball": f"{self.base}/{name}/-/a-1.0.0.tgz", "integrity": integrity}
        self.send_json(
            {
                "name": name,
                "dist-tags": {"latest": "1.0.0"},
                "versions": {"1.0.0": manifest | {"dist": dist}},
                "time": dict.fromkeys(["1.0.0", "modified"], "2020-01-01T00:00:00.000Z"),
            }
        )

    def pypi(self, path: str) -> None:
        name = path.partition("/")[0].replace("-", "_")
        file = f"{name}-1.0.0-py3-none-any.whl"
        if path.endswith(".whl"):
            self.send(200, {}, wheel(name, self.host))
        else:
            self.send(200, {"Content-Type": "text/html"}, f'<a href="{file}">{file}</a>'.encode())

    def cargo(self, path: str) -> None:
        is_download = path.startswith("files/")
        name = path.split("/")[1 if is_download else -1]
        manifest = f'[package]\nname = "{name}"\nversion = "1.0.0"\n'
        files = {"Cargo.toml": manifest, "src/lib.rs": "", "origin": self.host}
        archive = tarball({f"{name}-1.0.0/{file}": text for file, text in files.items()})
        if path == "config.json":
            self.send_json({"dl": f"{self.base}/files", "auth-required": self.host == PRIVATE})
        elif is_download:
            self.send(200, {}, archive)
        else:
            digest = hashlib.sha256(archive).hexdigest()
            self.send_json({"name": name, "vers": "1.0.0", "deps": [], "cksum": digest, "features": {}})
