"""A stand-in for GitHub and an MCP server, for the gateway's pages. It needs openssl and git.

usage: python3 mock_github.py DIRECTORY [ADDRESS]

It serves HTTPS on port 8443 of ADDRESS (by default 127.0.0.1), under a root certificate that it
writes to DIRECTORY/ca.pem. It accepts the tokens `example-token-1` and `example-token-2`, and
prints `ready` once it listens.
"""

from __future__ import annotations

import base64
import json
import os
import ssl
import subprocess
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

HOSTS = ["api.github.com", "github.com", "mcp.example.com"]
TOKENS = ["example-token-1", "example-token-2"]
AUTHORIZATIONS = [f"Bearer {token}" for token in TOKENS] + [
    "Basic " + base64.b64encode(f"x-access-token:{token}".encode()).decode() for token in TOKENS
]
UPLOAD_PACK = "git upload-pack --stateless-rpc"


def run(command: str, stdin: bytes = b"") -> bytes:
    """Runs a command whose arguments contain no spaces, and returns its output."""
    return subprocess.run(command.split(), input=stdin, capture_output=True, check=True).stdout


def create_certificates() -> None:
    request = "openssl req -x509 -days 3650 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    run(f"{request} -subj /CN=mock-root -keyout ca.key -out ca.pem")
    names = ",".join(f"DNS:{host}" for host in HOSTS)
    run(
        f"{request} -subj /CN=mock -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key"
        f" -addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
    )


def create_repository() -> None:
    run("git init --initial-branch=main app")
    author = "-c user.name=Ann -c user.email=ann@example.com -c commit.gpgsign=false"
    run(f"git -C app {author} commit --allow-empty --message=Start")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = self.read_body()
        if self.headers["Authorization"] not in AUTHORIZATIONS:
            self.send_json({"message": "Bad credentials"}, 401)
        elif self.path == "/repos/acme/app/issues":
            self.send_json([{"number": 1, "title": "The build is slow"}])
        elif self.path == "/acme/app.git/info/refs?service=git-upload-pack":
            references = run(f"{UPLOAD_PACK} --advertise-refs app")
            advertisement = b"001e# service=git-upload-pack\n0000" + references
            self.send(advertisement, "application/x-git-upload-pack-advertisement")
        elif self.path == "/acme/app.git/git-upload-pack":
            self.send(run(f"{UPLOAD_PACK} app", body), "application/x-git-upload-pack-result")
        elif self.path == "/repos/acme/app/events":
            self.stream_events()
        elif self.path == "/mcp":
            result = {"content": [{"type": "text", "text": "2 pages found"}]}
            self.send_json({"jsonrpc": "2.0", "id": json.loads(body)["id"], "result": result})
        else:
            self.send_json({"message": "Not Found"}, 404)

    def do_POST(self) -> None:
        self.do_GET()

    def read_body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return body

    def stream_events(self) -> None:
        """Sends an event every second, until the file DIRECTORY/finish exists."""
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        while not Path("finish").exists():
            self.wfile.write(b"c\r\ndata: more\n\n\r\n")
            time.sleep(1)
        self.wfile.write(b"c\r\ndata: done\n\n\r\n0\r\n\r\n")

    def send_json(self, value: object, status: int = 200) -> None:
        self.send(json.dumps(value).encode() + b"\n", "application/json", status)

    def send(self, body: bytes, content_type: str, status: int = 200) -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    Path(sys.argv[1]).mkdir(exist_ok=True)
    os.chdir(sys.argv[1])
    create_certificates()
    create_repository()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("server.pem", "server.key")
    address = sys.argv[2] if sys.argv[2:] else "127.0.0.1"
    server = ThreadingHTTPServer((address, 8443), Handler)
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    print("ready", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
