"""joserfc: verifies a token with the JWKS."""

import os

import requests
from joserfc import jwt
from joserfc.jwk import KeySet

answer = requests.get(f"{os.environ['ISSUER']}/.well-known/jwks.json", timeout=10)
token = jwt.decode(os.environ["TOKEN"], KeySet.import_key_set(answer.json()))
expected = jwt.JWTClaimsRegistry(
    leeway=2,
    iss={"essential": True, "value": os.environ["ISSUER"]},
    aud={"essential": True, "value": os.environ["RESOURCE"]},
    sub={"essential": True, "value": os.environ["AGENT"]},
)
expected.validate(token.claims)
print(token.claims["sub"], token.claims["scope"])
