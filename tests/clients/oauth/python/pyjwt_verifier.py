"""PyJWT: verifies a token with the JWKS."""

import os

import jwt

keys = jwt.PyJWKClient(f"{os.environ['ISSUER']}/.well-known/jwks.json")
token = os.environ["TOKEN"]
claims = jwt.decode(
    token,
    keys.get_signing_key_from_jwt(token),
    algorithms=["ES256", "EdDSA"],
    audience=os.environ["RESOURCE"],
    issuer=os.environ["ISSUER"],
    leeway=2,
)
assert claims["sub"] == os.environ["AGENT"], claims
print(claims["sub"], claims["scope"])
