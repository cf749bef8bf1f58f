"""Runs a language's gRPC examples against a node. It needs only the standard library.

test_grpc.py runs the Python examples. For compiled ones: grpc_examples.py MINT WATCH
"""

from __future__ import annotations

import base64
import json
import re
import select
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from authority import Authority, Process, wait_for

AUDIENCE = "https://ledger.example/v1"


class Link(socketserver.ThreadingTCPServer):
    """A TCP proxy to a node. A cut closes new connections, and silences open ones for good."""

    daemon_threads = True

    def __init__(self, node_port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.node_port = node_port
        self.is_cut = False
        self.attempts_while_cut = 0

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        if self.is_cut:
            self.attempts_while_cut += 1
            return
        is_silent = False
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.node_port)) as node:
            while True:
                for source in select.select([request, node], [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    is_silent |= self.is_cut
                    if not is_silent:
                        (node if source is request else request).sendall(data)


class Examples:
    def __init__(self, authority: Authority, mint: list[str], watch: list[str]) -> None:
        self.authority, self.mint_command, self.watch_command = authority, mint, watch
        self.agent = self.register("grpc-billing", f"{AUDIENCE} ledger:read")
        addresses = re.findall(r"127\.0\.0\.1:(\d+)", (self.agent / "client.toml").read_text())
        self.port = int(addresses[0])

    def register(self, name: str, grant: str) -> Path:
        profile = self.authority.directory / name
        self.authority.run("agent", "key", str(profile))
        options = ("--owner=payments", f"--public-key={profile}/identity.pub", f"--grant={grant}")
        self.authority.run("agent", "register", name, *options)
        return profile

    def mint(self, profile: Path) -> subprocess.CompletedProcess[str]:
        command = [*self.mint_command, f"--node=127.0.0.1:{self.port}", f"--profile={profile}"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def revoke_a_token(self) -> str:
        """Mints and revokes a token. Returns the line that a watcher prints for it."""
        minted = self.mint(self.agent)
        assert minted.returncode == 0, minted.stderr
        claims = json.loads(base64.urlsafe_b64decode(minted.stdout.split(".")[1] + "=="))
        assert (claims["aud"], claims["scope"]) == (AUDIENCE, "ledger:read")
        file = self.authority.directory / "grpc.token"
        file.write_text(minted.stdout)
        self.authority.run("token", "revoke", str(file), "--reason=test")
        return f"revoked token {claims['jti']}\n"

    def check_refused_mint(self) -> None:
        refused = self.mint(self.register("grpc-other", "https://other.example read"))
        assert refused.returncode == 1
        assert "NOT_GRANTED: " in refused.stderr, refused.stderr

    def check_watch(self) -> None:
        service = self.authority.service("grpc-ledger", AUDIENCE)
        in_snapshot = self.revoke_a_token()
        with ExitStack() as stack:
            down = stack.enter_context(socket.socket())
            down.bind(("127.0.0.1", 0))
            link = stack.enter_context(Link(self.port))
            threading.Thread(target=link.serve_forever, args=(0.05,), daemon=True).start()
            stack.callback(link.shutdown)
            nodes = f"127.0.0.1:{down.getsockname()[1]},127.0.0.1:{link.server_address[1]}"
            options = (f"--nodes={nodes}", f"--profile={service}", "--max-age-ms=1000")
            watch = Process(*self.watch_command, *options, ready="fresh:")
            stack.callback(watch.end)
            assert watch.printed(in_snapshot)

            def state() -> str:
                return [line[:5] for line in watch.output if line[:6] in ("fresh:", "stale:")][-1]

            live = self.revoke_a_token()
            wait_for(lambda: watch.printed(live), "a revocation on the stream")

            link.is_cut = True
            wait_for(lambda: link.attempts_while_cut, "a reconnection after missed pongs")
            wait_for(lambda: state() == "stale", "a stale view")
            missed, before = self.revoke_a_token(), len(watch.output)
            link.is_cut = False
            wait_for(lambda: state() == "fresh", "a fresh view")
            resumed = "".join(watch.output[before:]).split("fresh:")[0]
            assert missed in resumed, resumed
            assert "view cleared" not in resumed, resumed


def check(authority: Authority, mint: list[str], watch: list[str]) -> None:
    examples = Examples(authority, mint, watch)
    examples.check_refused_mint()
    examples.check_watch()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        started = Authority(Path(directory))
        try:
            check(started, [sys.argv[1]], [sys.argv[2]])
        finally:
            started.node.end()
    print("the examples work")
