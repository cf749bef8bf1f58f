"""RFC 7520, the JOSE cookbook: an identity provider that signs tokens with the cookbook's keys.

jwcrypto includes the cookbook's keys and signatures. Their payloads are not JWT claims, so new JWTs are
signed with its keys here. The Ed25519 key is that of RFC 8037, which continues the cookbook.
"""

import json
import os
import pathlib
import ssl
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid
from importlib.util import module_from_spec, spec_from_file_location
from typing import Any

import jwcrypto
from jwcrypto.jwk import JWK
from jwcrypto.jwt import JWT

issuer, work = os.environ["ISSUER"], pathlib.Path(os.environ["KEYS"])
trust = ssl.create_default_context(cafile=os.environ["ROOT"])

spec = spec_from_file_location("cookbook", pathlib.Path(jwcrypto.__path__[0], "tests-cookbook.py"))
assert spec
assert spec.loader
cookbook: Any = module_from_spec(spec)
spec.loader.exec_module(cookbook)
ED25519 = {
    "kty": "OKP",
    "crv": "Ed25519",
    "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
    "d": "nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A",
}


def trust_platform(keys: list[dict[str, str]]) -> str:
    """Registers an identity provider with these keys. Returns the error message if that is refused."""
    path = work / "cookbook.json"
    path.write_text(json.dumps({"keys": keys}))
    command = [os.environ["CHANCERY_BIN"], "platform", "put", "cookbook", "--issuer", "https://cookbook.test"]
    command += ["--key-set", str(path), "--rule", "cookbook sub=bilbo"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stderr


def answer(assertion: str) -> tuple[int, dict[str, Any]]:
    """The node's response to a provider's token. Retries until the node has loaded the keys."""
    form = {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": assertion}
    end = time.monotonic() + 30
    while True:
        try:
            with urllib.request.urlopen(
                f"{issuer}/oauth/token", urllib.parse.urlencode(form).encode(), context=trust
            ) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            if error.code != 503 or time.monotonic() > end:
                return error.code, json.load(error)
            time.sleep(0.1)


def signed(key: dict[str, str], algorithm: str) -> str:
    now = int(time.time())
    claims = {"iss": "https://cookbook.test", "sub": "bilbo", "aud": issuer, "iat": now, "exp": now + 60}
    header = {"alg": algorithm, "kid": key.get("kid", "ed25519")}
    token = JWT(header, {**claims, "jti": str(uuid.uuid4())}, algs=[algorithm])
    token.make_signed_token(JWK(**key))
    return str(token.serialize())


public = {**ED25519, "kid": "ed25519"}
del public["d"]
refused = trust_platform([cookbook.RSA_Public_Key_3_3, cookbook.EC_Public_Key_3_1, public])
assert "refused" not in refused, refused
for algorithm, key in {
    "RS256": cookbook.RSA_Private_Key_3_4,
    "PS384": cookbook.RSA_Private_Key_3_4,
    "EdDSA": ED25519,
}.items():
    status, said = answer(signed(key, algorithm))
    assert status == 200, (algorithm, said)
    print(f"{algorithm}: accepted")

for name, token in {
    "ES512": signed(cookbook.EC_Private_Key_3_2, "ES512"),
    "section 4.1, whose payload is a sentence": cookbook.JWS_compact_4_1_3,
    "section 4.2, whose payload is a sentence": cookbook.JWS_compact_4_2_3,
    "section 4.4, which a shared secret signed": cookbook.JWS_compact_4_4_3,
}.items():
    status, said = answer(token)
    assert (status, said["error"]) == (400, "invalid_grant"), (name, status, said)
    print(f"{name}: refused")

for name, key in {
    "a private key": cookbook.RSA_Private_Key_3_4,
    "a shared secret": cookbook.Symmetric_Key_MAC_3_5,
    "P-521": cookbook.EC_Public_Key_3_1,
}.items():
    assert "refused [INVALID_FIELD]" in trust_platform([key]), name
    print(f"a key set with {name} alone: refused")
