"""Authlib: an agent gets tokens with each key type, and a service introspects them."""

import os
import pathlib

from authlib.integrations.requests_client import OAuth2Session
from authlib.oauth2.rfc7523 import PrivateKeyJWT
from joserfc.jwk import ECKey, OKPKey, RSAKey

issuer, agent = os.environ["ISSUER"], os.environ["AGENT"]
keys = pathlib.Path(os.environ["KEYS"])
endpoint = f"{issuer}/oauth/token"


def signing(client: str, key: RSAKey | ECKey | OKPKey, algorithm: str) -> OAuth2Session:
    """A session of a client that signs assertions, at every endpoint."""
    method = "private_key_jwt"
    session = OAuth2Session(
        client, key, token_endpoint_auth_method=method, revocation_endpoint_auth_method=method
    )
    session.register_client_auth_method(PrivateKeyJWT(issuer, alg=algorithm))
    return session


service = signing("ledger", ECKey.import_key((keys / "service.key").read_text()), "ES256")
rsa = RSAKey.import_key((keys / "rsa.key").read_text())
ec = ECKey.import_key((keys / "ec.key").read_text())
p384 = ECKey.import_key((keys / "p384.key").read_text())
ed25519 = OKPKey.import_key((keys / "ed25519.key").read_text())
for session, algorithm in [
    (signing(agent, rsa, "RS256"), "RS256"),
    (signing(agent, ec, "ES256"), "ES256"),
    (signing(agent, p384, "ES384"), "ES384"),
    (signing(agent, ed25519, "Ed25519"), "Ed25519"),
]:
    token = session.fetch_token(endpoint, grant_type="client_credentials")["access_token"]
    introspected = service.introspect_token(f"{issuer}/oauth/introspect", token).json()
    assert introspected["active"] and introspected["sub"] == agent, introspected
    session.revoke_token(f"{issuer}/oauth/revoke", token).raise_for_status()
    assert service.introspect_token(f"{issuer}/oauth/introspect", token).json() == {"active": False}
    print(f"{algorithm}: got, introspected and revoked a token")
