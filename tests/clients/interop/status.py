"""A verifier that uses only the JWKS and status lists, without Chancery's code.

usage: status.py JWKS TOKEN LIST, three files. Prints `valid`, or `revoked`, for the token.
"""

import base64
import json
import pathlib
import sys
import zlib
from typing import Any

import jwt

VALID = 0


def verified(text: str, kind: str, keys: jwt.PyJWKSet, audience: str | None = None) -> dict[str, Any]:
    """The claims of a JWT that one of the keys signed."""
    header = jwt.get_unverified_header(text)
    assert header["typ"] == kind, header
    options = {"verify_aud": audience is not None}
    key = keys[header["kid"]]
    return jwt.decode(text, key, algorithms=["ES256"], audience=audience, leeway=2, options=options)


def status(list_claims: dict[str, Any], index: int) -> int:
    """The status at `index` of the list (section 4.1 of draft-ietf-oauth-status-list)."""
    status_list = list_claims["status_list"]
    bits, text = status_list["bits"], status_list["lst"]
    packed = zlib.decompress(base64.urlsafe_b64decode(text + "=" * (-len(text) % 4)))
    per_byte = 8 // bits
    return packed[index // per_byte] >> index % per_byte * bits & (1 << bits) - 1


def main() -> None:
    """Validates the token according to section 8.3 of the draft."""
    jwks, token, status_list = (pathlib.Path(name).read_text() for name in sys.argv[1:])
    keys = jwt.PyJWKSet.from_dict(json.loads(jwks))
    claims = verified(token, "at+jwt", keys, "https://ledger.example/v1")
    reference = claims["status"]["status_list"]
    list_claims = verified(status_list, "statuslist+jwt", keys)
    assert list_claims["sub"] == reference["uri"], list_claims["sub"]
    assert 0 < list_claims["ttl"] < list_claims["exp"] - list_claims["iat"]
    is_valid = status(list_claims, reference["idx"]) == VALID
    print("valid" if is_valid else "revoked")


main()
