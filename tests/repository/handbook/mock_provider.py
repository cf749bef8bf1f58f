"""A stand-in for an OAuth server, an API that accepts its token, and OpenAI's chat API. It needs openssl.

usage: python3 mock_provider.py DIRECTORY

It serves HTTPS on 127.0.0.1:8443, under a root certificate that it writes to DIRECTORY/ca.pem, and
prints `ready` once it listens. The OAuth client is `agents`, with the secret `example-secret`.
"""

from __future__ import annotations

import base64
import os
import ssl
import sys
from http.server import ThreadingHTTPServer
from pathlib import Path

import mock_github

HOSTS = ["login.example.com", "crm.example.com", "api.openai.com"]
CLIENT = "Basic " + base64.b64encode(b"agents:example-secret").decode()
TOKEN = "example-token-1"


class Handler(mock_github.Handler):
    def do_GET(self) -> None:
        self.read_body()
        authorization = self.headers["Authorization"]
        if self.path == "/token" and authorization == CLIENT:
            self.send_json({"access_token": TOKEN, "token_type": "Bearer", "expires_in": 3600})
        elif authorization != f"Bearer {TOKEN}":
            self.send_json({"error": "invalid_client"}, 401)
        elif self.path == "/v1/chat/completions":
            self.send_json({"usage": {"prompt_tokens": 12, "completion_tokens": 30}})
        else:
            self.send_json([{"name": "Acme"}])


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    Path(sys.argv[1]).mkdir(exist_ok=True)
    os.chdir(sys.argv[1])
    mock_github.HOSTS = HOSTS
    mock_github.create_certificates()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("server.pem", "server.key")
    server = ThreadingHTTPServer(("127.0.0.1", 8443), Handler)
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    print("ready", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
