"""Clock skew in assertions: 40 s is tolerated, and at two minutes the error gives the node's time."""

import os
import pathlib
import time
import uuid

import requests
from joserfc import jwt
from joserfc.jwk import RSAKey

issuer, agent = os.environ["ISSUER"], os.environ["AGENT"]
key = RSAKey.import_key(pathlib.Path(os.environ["KEYS"], "rsa.key").read_text())


def ask(seconds: int) -> requests.Response:
    now = int(time.time()) + seconds
    claims = {"iss": agent, "sub": agent, "aud": issuer, "jti": str(uuid.uuid4())}
    form = {
        "grant_type": "client_credentials",
        "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        "client_assertion": jwt.encode({"alg": "RS256"}, claims | {"iat": now, "exp": now + 60}, key),
    }
    answer = requests.post(f"{issuer}/oauth/token", form, timeout=10)
    if answer.status_code == 503:  # The assertion's `iat` is before the node started.
        time.sleep(int(answer.headers["retry-after"]))
        return ask(seconds)
    return answer


for seconds, status in [(40, 200), (120, 401), (-120, 401), (-40, 200)]:
    answer = ask(seconds)
    assert answer.status_code == status, (seconds, answer.text)
    print(f"{seconds} s:", answer.json().get("error_description", "accepted"))
