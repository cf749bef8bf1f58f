"""Checks repeated DPoP proofs, and remembers those that this process accepted (RFC 9449 §11.1).

Each node remembers only its own, so a load balancer would let a copy pass at another node.
"""

from __future__ import annotations

import os
import re
import threading
import time
from base64 import b64decode
from collections import defaultdict
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from ._request_binding import claims_of, header_of, sha256
from ._signing import jose

KEEP_SECONDS = 125.0
"""A proof is valid from a minute before its `iat` until a minute after it."""
MAX_RECENT = 500_000
"""Beyond this rate, proofs go to the nodes, and only the nodes remember them for long enough."""
BUCKETS = 4096
LONGEST_PROOF = 4096
LOCAL_SECONDS = 5
"""How far `iat` may be from the cluster's time, for a proof that no node sees."""
PLAIN_JSON = re.compile(rb"\{[ -\[\]-~]*\}")
"""An object in printable ASCII without escapes, which every parser reads in the same way."""
TEXT_CLAIMS = frozenset({"jti", "htm", "htu", "ath", "nonce"})


@lru_cache(maxsize=1)
def unverified_claims(proof: str) -> Mapping[str, Any]:
    """One call needs them several times."""
    return claims_of(proof)


def fingerprint(proof: str) -> int:
    """Identifies a proof by its key and its `jti`. Nothing is verified here."""
    signed = proof.rpartition(".")[0]
    header = signed.partition(".")[0] if len(proof) <= LONGEST_PROOF else ""
    return hash((_key_name(header), str(unverified_claims(proof).get("jti", signed))))


@lru_cache(maxsize=256)
def _key_name(header: str) -> str:
    jwk = header_of(header).get("jwk")
    return str(jwk.get("x")) if isinstance(jwk, dict) else ""


def is_plainly_valid(question: dict[str, Any], now: float) -> bool:
    """Whether a node would surely accept the question's proof, unless it is a replay.

    A node must have accepted a proof with the same header for the same token. False means only
    that a node must decide.
    """
    proof, url = question["dpop"], question["url"]
    if len(proof) > LONGEST_PROOF or " " in url:
        return False
    try:
        header, payload, encoded = proof.split(".")
        text, signature = _decode(payload), _decode(encoded)
        claims = dict(unverified_claims(proof))
        issued = claims.pop("iat", None)
        expected = question["method"], url, sha256(question["token"].encode())
        if not (
            PLAIN_JSON.fullmatch(text)
            # A repeated member would add quotation marks.
            and text.count(b'"') == 4 * len(claims) + 2
            and type(issued) is int
            and now - LOCAL_SECONDS <= issued <= now + LOCAL_SECONDS
            and all(name in TEXT_CLAIMS and type(it) is str for name, it in claims.items())
            and (claims.get("htm"), claims.get("htu"), claims.get("ath")) == expected
            and claims.get("jti")
        ):
            return False
        key = _public_key(header)
        return bool(key.Algorithm.verify(f"{header}.{payload}".encode(), key.key, signature))
    except ValueError, RecursionError, ImportError:
        return False


def _decode(text: str) -> bytes:
    """Raises `ValueError` unless `text` is canonical base64url."""
    return b64decode(text, b"-_", padded=False, ignorechars=b"", canonical=True)


@lru_cache(maxsize=1024)
def _public_key(header: str) -> Any:
    """An imported key takes more memory than a verdict, so only the recent ones are kept."""
    jwk = header_of(header)["jwk"]
    return jose().PyJWK({name: jwk[name] for name in ("kty", "crv", "x", "y") if name in jwk})


class _Table:
    """Fingerprints of eight bytes each, in two generations. The older is dropped as a whole."""

    def __init__(self) -> None:
        self._recent: defaultdict[int, bytearray] = defaultdict(bytearray)
        self._older = self._recent.copy()
        self._count = 0
        self._began = time.monotonic()

    def __contains__(self, proof: int) -> bool:
        packed, bucket = proof.to_bytes(8, signed=True), proof % BUCKETS
        return packed in self._recent.get(bucket, b"") or packed in self._older.get(bucket, b"")

    def add(self, proof: int, *, may_forget_early: bool) -> bool:
        """Returns whether there was room."""
        now, is_full = time.monotonic(), self._count >= MAX_RECENT
        if now - self._began >= KEEP_SECONDS or (is_full and may_forget_early):
            self._older, self._recent = self._recent, defaultdict(bytearray)
            self._count, self._began = 0, now
        elif is_full:
            return False
        self._recent[proof % BUCKETS] += proof.to_bytes(8, signed=True)
        self._count += 1
        return True


class Proofs:
    """A set of fingerprints. One that no node has seen is never forgotten early."""

    def __init__(self) -> None:
        self._local, self._remote = _Table(), _Table()
        self.reset_lock()

    def reset_lock(self) -> None:
        self._lock = threading.Lock()

    def __contains__(self, proof: int) -> bool:
        return proof in self._local or proof in self._remote

    def add(self, proof: int, *, is_local: bool = False) -> bool:
        """Returns whether the proof is new, and there was room for it."""
        table = self._local if is_local else self._remote
        with self._lock:
            return proof not in self and table.add(proof, may_forget_early=not is_local)


accepted = Proofs()
os.register_at_fork(after_in_child=accepted.reset_lock)
