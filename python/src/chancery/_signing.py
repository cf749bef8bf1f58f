"""Signs client assertions (RFC 7523) and DPoP proofs (RFC 9449)."""

from __future__ import annotations

import os
import secrets
import time
from functools import lru_cache
from typing import Any

from ._request_binding import sha256

_proof_keys: dict[int, tuple[Any, dict[str, Any]]] = {}
"""The DPoP key and its JWK, by process ID."""


def jose() -> Any:
    """Import and return PyJWT, an optional dependency that is needed only for signing."""
    try:
        import cryptography  # noqa: F401
        import jwt
    except ImportError as error:
        why = "keys and DPoP need the extra `direct` of this package, or `pyjwt[crypto]`"
        raise ImportError(f"{why}: install one of them") from error
    return jwt


@lru_cache(maxsize=8)
def private_key(pem: str) -> Any:
    jwt = jose()
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    for algorithm in ("EdDSA", "ES256", "RS256"):
        try:
            signer = jwt.get_algorithm_by_name(algorithm)
            key = signer.prepare_key(load_pem_private_key(pem.encode(), None))
            return jwt.PyJWK(signer.to_jwk(key, as_dict=True), algorithm)
        except TypeError, ValueError, jwt.InvalidKeyError:
            continue
    raise ValueError("the key must be an unencrypted Ed25519, P-256 or RSA private key in PEM")


def assertion(pem: str, client_id: str, issuer: str) -> str:
    claims = {"iss": client_id, "sub": client_id, "aud": issuer, "exp": int(time.time()) + 60}
    return _sign(claims, private_key(pem))


def proof(method: str, url: str, *, token: str = "", nonce: str = "") -> str:
    if os.getpid() not in _proof_keys:
        from cryptography.hazmat.primitives.asymmetric import ec

        new = jose().algorithms.ECAlgorithm.to_jwk(ec.generate_private_key(ec.SECP256R1()), True)
        public = {name: new[name] for name in ("kty", "crv", "x", "y")}
        _proof_keys.setdefault(os.getpid(), (jose().PyJWK(new), public))
    key, jwk = _proof_keys[os.getpid()]
    claims = {"htm": method, "htu": url, "ath": token and sha256(token.encode()), "nonce": nonce}
    return _sign({k: v for k, v in claims.items() if v}, key, typ="dpop+jwt", jwk=jwk)


def _sign(claims: dict[str, Any], key: Any, **header: Any) -> str:
    unique = {"jti": secrets.token_urlsafe(16), "iat": int(time.time())}
    return str(jose().encode(claims | unique, key, key.algorithm_name, header))
