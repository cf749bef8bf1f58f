"""FAPI 2.0 Security Profile: what it demands of an authorization server for `client_credentials`.

OpenID's own suite is in no registry, so each requirement is a request here, in the order of the profile's
section 5. The node has `assertions_for_endpoints = false`.
"""

import base64
import hashlib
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
from typing import Any

from jwcrypto.common import json_encode
from jwcrypto.jwk import JWK
from jwcrypto.jws import JWS
from jwcrypto.jwt import JWT

issuer, client, resource = os.environ["ISSUER"], os.environ["AGENT"], os.environ["RESOURCE"]
keys = pathlib.Path(os.environ["KEYS"])
endpoint = f"{issuer}/oauth/token"
nonce = ""


def key(name: str) -> JWK:
    return JWK.from_pem((keys / f"{name}.key").read_bytes())


def connection(certificate: str = "") -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=os.environ["ROOT"])
    if certificate:
        context.load_cert_chain(keys / f"{certificate}.pem", keys / f"{certificate}.key")
    return context


def ask(form: dict[str, str], certificate: str = "", **headers: str) -> tuple[int, dict[str, Any]]:
    """Posts to the token endpoint, and returns the status and body. Saves the DPoP nonce."""
    global nonce
    body = urllib.parse.urlencode({"grant_type": "client_credentials", **form}).encode()
    request = urllib.request.Request(endpoint, body, headers)
    try:
        response = urllib.request.urlopen(request, context=connection(certificate))
    except urllib.error.HTTPError as error:
        response = error
    with response:
        nonce = response.headers.get("dpop-nonce", nonce)
        return response.status, json.load(response)


def assertion(signer: str = "ec", algorithm: str = "ES256", **claims: object) -> dict[str, str]:
    """The client's assertion. A claim that is None is left out."""
    now = int(time.time())
    said = {
        "iss": client,
        "sub": client,
        "aud": issuer,
        "iat": now,
        "exp": now + 60,
        "jti": str(uuid.uuid4()),
    }
    said = {name: value for name, value in (said | claims).items() if value is not None}
    token = JWT({"alg": algorithm}, said, algs=[algorithm])
    token.make_signed_token(key(signer))
    kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
    return {"client_assertion_type": kind, "client_assertion": str(token.serialize())}


proof_key = JWK.generate(kty="EC", crv="P-256")


def proof(after: int = 0, **claims: object) -> str:
    """A DPoP proof that was made `after` seconds from now."""
    header = {"typ": "dpop+jwt", "alg": "ES256", "jwk": proof_key.export_public(as_dict=True)}
    said = {"htm": "POST", "htu": endpoint, "iat": int(time.time()) + after, "jti": str(uuid.uuid4())}
    token = JWS(json_encode(said | ({"nonce": nonce} if nonce else {}) | claims))
    token.add_signature(proof_key, protected=json_encode(header))
    return str(token.serialize(compact=True))


def claims_of(token: str) -> dict[str, Any]:
    payload = token.split(".")[1]
    claims: dict[str, Any] = json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
    return claims


def accepted(name: str, answer: tuple[int, dict[str, Any]]) -> dict[str, Any]:
    status, said = answer
    assert status == 200, (name, status, said)
    print(name)
    return said


def refused(name: str, answer: tuple[int, dict[str, Any]], *errors: str) -> None:
    status, said = answer
    assert status in (400, 401), (name, status, said)
    assert said["error"] in errors, (name, said)
    print(name)


# 5.3.2.1-1: discovery metadata
for place in ("oauth-authorization-server", "openid-configuration"):
    with urllib.request.urlopen(f"{issuer}/.well-known/{place}", context=connection()) as answer:
        metadata = json.load(answer)
    assert metadata["issuer"] == issuer
    assert metadata["token_endpoint"] == endpoint
print("5.3.2.1-1: the metadata name the issuer and its endpoints")

# 5.3.2.1-2 and -3: no password grant, and only confidential clients
password = {"grant_type": "password", "username": "a", "password": "b"}
refused("5.3.2.1-2: no password grant", ask(assertion() | password), "unsupported_grant_type")
refused("5.3.2.1-3: no public clients", ask({"client_id": client}), "invalid_client")

# 5.3.2.1-4 to -6: each client authentication method, with both kinds of token binding
ask(assertion(), DPoP=proof())
certificate = ssl.PEM_cert_to_DER_cert((keys / "ec.pem").read_text())
digest = base64.urlsafe_b64encode(hashlib.sha256(certificate).digest()).rstrip(b"=").decode()
refused(
    "5.3.2.1-4: no token that is bound to nothing",
    ask(assertion()),
    "invalid_request",
    "invalid_grant",
    "unauthorized_client",
)
for name, said in {
    "private_key_jwt and mTLS": ask(assertion(), "ec"),
    "mTLS and mTLS": ask({}, "ec"),
}.items():
    token = accepted(f"5.3.2.1-5, -6: {name}", said)["access_token"]
    assert claims_of(token)["cnf"] == {"x5t#S256": digest}
for name, said in {
    "private_key_jwt and DPoP": ask(assertion(), DPoP=proof()),
    "mTLS and DPoP": ask({}, "ec", DPoP=proof()),
}.items():
    answer = accepted(f"5.3.2.1-5, -6: {name}", said)
    assert answer["token_type"] == "DPoP"
    assert claims_of(answer["access_token"])["cnf"] == {"jkt": proof_key.thumbprint()}
    assert "refresh_token" not in answer

# 5.3.2.1-8: the audience of an assertion
for audience in (endpoint, [issuer, endpoint], "https://other.example", None):
    refused(f"5.3.2.1-8: no assertion for {audience}", ask(assertion(aud=audience), "ec"), "invalid_client")

# 5.3.2.1-13: clock skew
for seconds in (-10, 10):
    accepted(f"5.3.2.1-13: a proof of {seconds:+} s", ask(assertion(), DPoP=proof(seconds)))
now = int(time.time())
accepted("5.3.2.1-13: an assertion of +8 s", ask(assertion(iat=now + 8, nbf=now + 8), "ec"))
late = assertion(iat=now + 90, nbf=now + 90, exp=now + 150)
refused("5.3.2.1-13: no assertion of +90 s", ask(late, "ec"), "invalid_client")
refused(
    "5.3.2.1-13: no expired assertion", ask(assertion(iat=now - 400, exp=now - 300), "ec"), "invalid_client"
)

# 5.4.1: algorithms
for signer, algorithm in (("rsa", "PS256"), ("ec", "ES256"), ("ed25519", "EdDSA")):
    accepted(f"5.4.1-1: {algorithm}", ask(assertion(signer, algorithm), "ec"))
unsigned = assertion()
header = base64.urlsafe_b64encode(b'{"alg":"none"}').rstrip(b"=").decode()
unsigned["client_assertion"] = f"{header}.{unsigned['client_assertion'].split('.')[1]}."
refused("5.4.1-1: not `none`", ask(unsigned, "ec"), "invalid_client")

# RFC 7523 and 9449, which the profile builds on
once = assertion()
accepted("an assertion counts", ask(once, "ec"))
refused("and counts once", ask(once, "ec"), "invalid_client")
refused("a proof for another method", ask(assertion(), DPoP=proof(htm="GET")), "invalid_dpop_proof")
refused(
    "a proof for another URL",
    ask(assertion(), DPoP=proof(htu=f"{issuer}/oauth/revoke")),
    "invalid_dpop_proof",
)

# 5.2.2: TLS
host, port = issuer.removeprefix("https://").split(":")
for version, ciphers in (("-tls1_1", "ALL:@SECLEVEL=0"), ("-tls1_2", "ALL:!AESGCM:!CHACHA20:@SECLEVEL=0")):
    command = ["openssl", "s_client", "-connect", f"{host}:{port}", version, "-cipher", ciphers]
    handshake = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert "alert" in handshake.stderr, handshake
    print(f"5.2.2: no handshake for {' '.join(command[4:])}")
