"""A mock identity provider for workloads. When run as a program, it prints its JWKS."""

import json
import os
import pathlib
import time

from joserfc import jwt
from joserfc.jwk import RSAKey

KEY = RSAKey.import_key(pathlib.Path(os.environ["KEYS"], "platform.key").read_text())


def token(issuer: str, subject: str, audience: str, **claims: object) -> str:
    """The token that the identity provider would issue to a workload."""
    now = int(time.time())
    registered = {"iss": issuer, "sub": subject, "aud": audience, "iat": now, "exp": now + 600}
    return jwt.encode({"alg": "RS256", "kid": "ci"}, registered | claims, KEY)


if __name__ == "__main__":
    key = KEY.as_dict(private=False) | {"kid": "ci", "use": "sig", "alg": "RS256"}
    print(json.dumps({"keys": [key]}))
