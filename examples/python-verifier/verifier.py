"""Validates Chancery access tokens without an SDK. The steps are those of docs/guides/check-revocations.md.

It accepts bearer tokens and certificate-bound tokens. It rejects tokens that need a DPoP proof or are
valid for only one request.
"""

import base64
import json
from dataclasses import dataclass, field
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, utils
from cryptography.hazmat.primitives.hashes import SHA256

Json = dict[str, Any]


class Rejected(Exception):
    """The token must not be accepted. The argument is a reason code, `BEHIND` or `STALE`."""


def require(condition: object, reason: str) -> None:
    if not condition:
        raise Rejected(reason)


@dataclass(frozen=True)
class Settings:
    issuer: str
    audience: str
    leeway_s: int = 2
    ttl_cap_s: int = 900
    max_age_ms: int = 5000


@dataclass
class View:
    """The revocation state at a revision."""

    revision: int = 0
    issuers: dict[int, Json] = field(default_factory=dict)
    highest_issuer: int = 0
    watermarks: dict[tuple[str, str | bool], int] = field(default_factory=dict)
    revoked: set[str] = field(default_factory=set)
    floor: int = 0
    time: int = 0

    def apply(self, change: Json) -> None:
        number = change.get("issuer", 0)
        self.highest_issuer = max(self.highest_issuer, number)
        match change["change"]:
            case "issuer_opened":
                self.issuers.setdefault(number, dict(change))
            case "issuer_retired":
                self.issuers.get(number, {}).setdefault("retired_at", change["retired_at"])
            case "issuer_revoked":
                self.issuers.get(number, {})["revoked"] = True
            case "issuer_expired":
                self.issuers.pop(number, None)
                self.revoked = {it for it in self.revoked if issuer_number(it) != number}
            case "watermark":
                (subject,) = change["subject"].items()
                self.watermarks[subject] = max(self.watermarks.get(subject, 0), change["revision"])
            case "token_revoked":
                self.revoked.add(change["token_id"])
            case "floor":
                self.floor = max(self.floor, change["revision"])
                self.watermarks = {it: at for it, at in self.watermarks.items() if at > self.floor}
            case "time":
                self.time = max(self.time, change["seconds"])
            case unknown:
                raise ValueError(f"unknown kind of change: {unknown}")

    def issuer(self, token_id: str, prefix: str = "") -> Json | None:
        """The issuer of a token ID, or None if it is newer than the view."""
        number = issuer_number(token_id)
        issuer = self.issuers.get(number)
        require(issuer or number > self.highest_issuer, f"{prefix}ISSUER_EXPIRED")
        require(not (issuer and issuer.get("revoked")), f"{prefix}ISSUER_REVOKED")
        return issuer


def decode(text: str) -> bytes:
    data = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    if base64.urlsafe_b64encode(data).decode().rstrip("=") != text:
        raise ValueError("not canonical base64url")
    return data


def issuer_number(token_id: str) -> int:
    return int.from_bytes(decode(token_id)[:4], "big")


def unique(members: list[tuple[str, Any]]) -> Json:
    require(len(dict(members)) == len(members), "MALFORMED")
    return dict(members)


def read(token: str) -> tuple[Json, Json, list[str]]:
    """Step 1. Returns the header, the claims, and the subject followed by the actors."""
    try:
        require(len(token) <= 8192, "MALFORMED")
        head, payload, signature = (decode(part) for part in token.split("."))
        header, claims = (json.loads(it.decode(), object_pairs_hook=unique) for it in (head, payload))
        agents, actor = [claims["sub"]], claims
        while "act" in actor:
            actor = actor["act"]
            agents.append(actor["sub"])
        lists = [claims["own"], *(claims[name] for name in ("set", "anc") if name in claims)]
        texts = [claims["iss"], claims["aud"], claims.get("scope", ""), *agents, *header.values()]
        texts += sum(lists, [])
        require(
            header.keys() == {"alg", "typ", "kid"}
            and header["alg"] in ("EdDSA", "Ed25519", "ES256")
            and len(signature) == 64
            and all(isinstance(text, str) for text in texts)
            and all(type(claims[name]) is int for name in ("iat", "exp", "rev"))
            and all(1 <= len(entries) <= 8 for entries in lists)
            and all(len(decode(it)) == 16 for it in [claims["jti"], *claims.get("anc", [])])
            and ("cnf" not in claims or claims["cnf"].keys() in ({"x5t#S256"}, {"jkt"}))
            and len(agents) <= 9
            and "nbf" not in claims
            and claims["iat"] < claims["exp"]
            and claims["client_id"] == claims.get("act", claims)["sub"],
            "MALFORMED",
        )
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise Rejected("MALFORMED") from error
    return header, claims, agents


def verify_signature(token: str, header: Json, issuer: Json) -> None:
    """Verifies the signature (step 5 of the validation algorithm)."""
    signed, _, encoded = token.rpartition(".")
    signature, is_p256 = decode(encoded), header["kid"] != issuer["key_id"]
    require(is_p256 == (header["alg"] == "ES256"), "BAD_SIGNATURE")
    try:
        if is_p256:
            key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), bytes.fromhex(issuer["p256"]))
            r, s = int.from_bytes(signature[:32], "big"), int.from_bytes(signature[32:], "big")
            key.verify(utils.encode_dss_signature(r, s), signed.encode(), ec.ECDSA(SHA256()))
        else:
            public = ed25519.Ed25519PublicKey.from_public_bytes(bytes.fromhex(issuer["ed25519"]))
            public.verify(signature, signed.encode())
    except InvalidSignature as error:
        raise Rejected("BAD_SIGNATURE") from error


def validate(
    token: str, settings: Settings, view: View, view_age_ms: float, now: float, certificate_sha256: str | None
) -> Json:
    """Returns the claims of a valid token, and raises `Rejected` for any other."""
    header, claims, agents = read(token)
    rev = claims["rev"]

    # 2. Type and recipient.
    require(claims["iss"] == settings.issuer, "WRONG_ISSUER")
    require(claims["aud"] == settings.audience, "WRONG_AUDIENCE")
    require("request" not in claims, "FOR_ONE_REQUEST")
    require(header["typ"] == "at+jwt", "OTHER_KIND")

    # 3. Proof of possession.
    if "cnf" in claims:
        require("x5t#S256" in claims["cnf"], "KEY_PROOF_MISSING")
        require(certificate_sha256, "PROOF_MISSING")
        require(claims["cnf"]["x5t#S256"] == certificate_sha256, "PROOF_MISMATCH")

    # 4 to 6. Signing key, signature, the key's range, and the token ID.
    issuer = view.issuer(claims["jti"])
    named = [it for it in view.issuers.values() if header["kid"] in (it["key_id"], it.get("p256_key_id"))]
    require(named == ([issuer] if issuer else []), "WRONG_TOKEN_ID")
    if issuer:
        verify_signature(token, header, issuer)
        require(rev >= issuer["opened_at"], "BEFORE_ISSUER")
        require(rev <= issuer.get("retired_at", rev), "AFTER_RETIREMENT")
        require(claims["jti"] not in view.revoked, "TOKEN_REVOKED")

    # 7. Lifetime.
    require(claims["exp"] - claims["iat"] <= min(settings.ttl_cap_s, 3599), "LIFETIME_EXCEEDS_CAP")

    # 8. Watermarks.
    subjects = {
        "agent": agents,
        "owner": claims["own"],
        "grant_set": claims.get("set", []),
        "everything": [True],
    }
    for kind, names in subjects.items():
        for name in names:
            require(rev >= view.watermarks.get((kind, name), 0), f"{kind.upper()}_REVOKED")

    # 9. Parent tokens.
    for parent in claims.get("anc", []):
        signer = view.issuer(parent, "ANCESTOR_")
        require(signer["opened_at"] <= rev if signer else rev > view.revision, "ANCESTOR_ISSUER_NOT_OPEN")
        require(parent not in view.revoked, "ANCESTOR_REVOKED")

    # 10 and 11. Garbage-collection horizon, and time.
    require(rev >= view.floor, "BELOW_FLOOR")
    now = max(now, view.time)
    require(claims["iat"] - settings.leeway_s <= now, "NOT_YET_VALID")
    require(now < claims["exp"], "EXPIRED")

    # 12 and 13. The view is recent enough.
    require(issuer and rev <= view.revision, "BEHIND")
    require(view_age_ms < settings.max_age_ms, "STALE")
    return claims
