"""A mock OpenID provider whose accounts can be renamed, and a person who logs in there."""

import base64
import json
import re
import secrets
import shlex
import subprocess
import time
from collections import defaultdict
from urllib.parse import parse_qsl, urlencode

from harness.processes import TIMEOUT, run
from harness.web import Handler, Server

HOST, CLIENT_ID = "sso.test", "agents"


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class ProviderHandler(Handler):
    server: Provider

    def respond(self) -> None:
        provider, form = self.server, dict(parse_qsl(self.read_body().decode()))
        if self.path == "/.well-known/openid-configuration":
            endpoints = {
                f"{name}_endpoint": f"{provider.issuer}/{name}" for name in ("authorization", "token")
            }
            self.send_json({"issuer": provider.issuer, "jwks_uri": f"{provider.issuer}/jwks", **endpoints})
        elif self.path == "/jwks":
            self.send_json({"keys": [provider.public_key]})
        elif "code" in form:
            self.send_json(provider.issue(*provider.codes.pop(form["code"])))
        else:
            self.send_json(provider.issue(form["refresh_token"].partition(":")[0]))


class Provider(Server):
    """A mock OpenID provider in which every account is in the group `staff`."""

    def __init__(self, user_names: dict[str, str]) -> None:
        run("openssl genrsa -out provider.key 2048")
        modulus = bytes.fromhex(run("openssl rsa -in provider.key -noout -modulus").partition("=")[2])
        self.public_key = {"kty": "RSA", "kid": "1", "alg": "RS256", "n": base64url(modulus), "e": "AQAB"}
        # `user_names` maps each account's `sub` to its user name. `issued` maps it to the times at which the
        # account got ID tokens.
        self.user_names, self.issued = user_names, defaultdict[str, list[float]](list)
        # The subject and the nonce of each authorization code.
        self.codes: dict[str, tuple[str, str]] = {}
        super().__init__(ProviderHandler)
        self.issuer = f"https://{HOST}:{self.server_port}"

    def issue(self, subject: str, nonce: str = "") -> dict[str, str]:
        now = int(time.time())
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "sub": subject, "iat": now, "exp": now + 900}
        claims |= {"preferred_username": self.user_names[subject], "groups": ["staff"]}
        claims |= {"nonce": nonce} if nonce else {}
        signed = ".".join(base64url(json.dumps(it).encode()) for it in ({"alg": "RS256", "kid": "1"}, claims))
        sign = ["openssl", "dgst", "-sha256", "-sign", "provider.key"]
        signature = base64url(subprocess.check_output(sign, input=signed.encode()))
        self.issued[subject].append(time.monotonic())
        return {
            "token_type": "Bearer",
            "access_token": "unused",
            "refresh_token": f"{subject}:{secrets.token_hex(8)}",
            "id_token": f"{signed}.{signature}",
        }

    def log_in(self, command: str, subject: str) -> tuple[bool, str]:
        """Runs a `login --paste` command as the account. Returns whether it succeeded, and its output."""
        pipe, output = subprocess.PIPE, ""
        login = subprocess.Popen(
            shlex.split(command), stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        )
        for line in login.stdout or []:
            output += line
            if link := re.search(r"/authorization\?([^\s\\]+)", line):
                request, code = dict(parse_qsl(link[1])), secrets.token_hex(8)
                self.codes[code] = subject, request["nonce"]
                query = urlencode({"code": code, "state": request["state"]})
                print(f"{request['redirect_uri']}?{query}", file=login.stdin, flush=True)
        return login.wait(TIMEOUT) == 0, output
