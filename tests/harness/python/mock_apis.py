"""Serves the mock APIs for the manual's pages and the drills. It needs only openssl and git.

usage: python3 mock_apis.py DIRECTORY [ADDRESS]

It serves HTTPS on port 8443 of ADDRESS (by default 127.0.0.1), under a root certificate that it writes to
DIRECTORY/ca.pem, and prints `ready` once it listens. It accepts the tokens `example-token-1` and
`example-token-2`. The OAuth client `agents`, with the secret `example-secret`, gets the first at /token.
"""

import base64
import os
import signal
import sys
from pathlib import Path

from harness.apis import HOSTS, ApiHandler, Apis
from harness.certificates import create_certificates
from harness.models import Json, Turn
from harness.processes import run

TOKENS = ["example-token-1", "example-token-2"]
CLIENT = "Basic " + base64.b64encode(b"agents:example-secret").decode()


class Examples(ApiHandler):
    """The responses and the usage that the pages show."""

    def respond(self) -> None:
        if self.path == "/token" and self.headers["Authorization"] == CLIENT:
            self.read_body()
            self.send_json({"access_token": TOKENS[0], "token_type": "Bearer", "expires_in": 3600})
        else:
            super().respond()

    def respond_to_other_path(self) -> None:
        self.send_json([{"name": "Acme"}])

    def turn(self, request: Json) -> Turn:
        turn = super().turn(request)
        turn.input, turn.output = 12, 30
        return turn


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    Path(sys.argv[1]).mkdir(exist_ok=True)
    os.chdir(sys.argv[1])
    create_certificates([*HOSTS, "crm.example.com", "login.example.com"])
    run("git init --initial-branch=main app")
    author = "-c user.name=Ann -c user.email=ann@example.com -c commit.gpgsign=false"
    run(f"git -C app {author} commit --allow-empty -m Start")
    Apis(Examples, 8443, address=sys.argv[2] if sys.argv[2:] else "127.0.0.1", secrets=TOKENS)
    print("ready", flush=True)
    signal.pause()
