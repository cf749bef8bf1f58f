"""A mock identity provider with device sign-in (RFC 8628), which also serves a SPIFFE trust bundle."""

from __future__ import annotations

import base64
import datetime
import hashlib
import ipaddress
import json
import ssl
import threading
import time
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

CLIENT = "chancery"
TRUST_DOMAIN = "other.example"


class Provider:
    """Serves within a `with` block. Writes `provider.pem` and the JWKS `provider.json` to `home`."""

    def __init__(self, home: Path, port: int) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        public = self._key.public_key()
        encoded = public.public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        self._key_id = base64.urlsafe_b64encode(hashlib.sha256(encoded).digest()).decode().rstrip("=")
        self._public = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(public))
        self._public |= {"kid": self._key_id, "alg": "ES256", "use": "sig"}
        (home / "provider.json").write_text(json.dumps(self.keys()))
        self._client, self._nonce = CLIENT, ""
        provider = self

        class Endpoints(BaseHTTPRequestHandler):
            def do_GET(self) -> None:  # noqa: N802
                pages = {"/bundle": provider.bundle, "/keys": provider.keys}
                self._answer(pages.get(self.path, provider.metadata)())

            def do_POST(self) -> None:  # noqa: N802
                length = int(self.headers["content-length"])
                form = dict(urllib.parse.parse_qsl(self.rfile.read(length).decode()))
                self._answer(provider.device(form) if self.path == "/device" else provider.tokens())

            def _answer(self, value: dict[str, object]) -> None:
                body = json.dumps(value).encode()
                self.send_response(200)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format: str, *args: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", port), Endpoints)
        self.url = f"https://127.0.0.1:{port}"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*self._certify(home))
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def __enter__(self) -> Provider:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _certificate(self, name: x509.GeneralName, is_authority: bool) -> x509.Certificate:
        issuer = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "provider")])
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder(issuer, issuer, self._key.public_key(), x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=1))
            .not_valid_after(now + datetime.timedelta(days=3650))
            .add_extension(x509.SubjectAlternativeName([name]), critical=False)
            .add_extension(x509.BasicConstraints(is_authority, None), critical=True)
            .sign(self._key, hashes.SHA256())
        )

    def _certify(self, home: Path) -> tuple[Path, Path]:
        certificate = self._certificate(x509.IPAddress(ipaddress.ip_address("127.0.0.1")), False)
        files = (home / "provider.pem", home / "provider.key")
        files[0].write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        files[1].write_bytes(
            self._key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return files

    def token(self, audience: str, **claims: object) -> str:
        """Signs a token that is valid for an hour."""
        now = int(time.time())
        claims |= {"iss": self.url, "aud": audience, "iat": now, "exp": now + 3600}
        return jwt.encode(claims, self._key, algorithm="ES256", headers={"kid": self._key_id})

    def metadata(self) -> dict[str, object]:
        return {
            "issuer": self.url,
            "authorization_endpoint": f"{self.url}/authorize",
            "token_endpoint": f"{self.url}/token",
            "device_authorization_endpoint": f"{self.url}/device",
            "jwks_uri": f"{self.url}/keys",
        }

    def keys(self) -> dict[str, object]:
        return {"keys": [self._public]}

    def bundle(self) -> dict[str, object]:
        """The other trust domain's keys (SPIFFE Trust Domain and Bundle §4)."""
        name = x509.UniformResourceIdentifier(f"spiffe://{TRUST_DOMAIN}")
        encoded = self._certificate(name, True).public_bytes(serialization.Encoding.DER)
        authority = {name: self._public[name] for name in ("kty", "crv", "x", "y")}
        authority |= {"use": "x509-svid", "x5c": [base64.b64encode(encoded).decode()]}
        return {"keys": [authority, self._public | {"use": "jwt-svid"}], "spiffe_refresh_hint": 3600}

    def device(self, form: dict[str, str]) -> dict[str, object]:
        """Starts a device sign-in, which is approved automatically."""
        self._client, self._nonce = form["client_id"], form["nonce"]
        code = {"device_code": "code", "user_code": "code", "expires_in": 60, "interval": 1}
        return code | {"verification_uri": self.url}

    def tokens(self) -> dict[str, object]:
        person = {"sub": "11", "email": "eva@acme.example", "email_verified": True, "groups": ["on-call"]}
        signed = self.token(self._client, nonce=self._nonce, **person)
        account = {"access_token": "for-tests-only-access", "refresh_token": "for-tests-only-refresh"}
        return {**account, "token_type": "Bearer", "expires_in": 3600, "id_token": signed}
