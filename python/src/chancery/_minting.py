"""Gets tokens from the nodes' `/oauth/token`, and caches them."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from ._errors import TokenRefused, Unavailable
from ._http import Answer, Request
from ._nodes import ATTEMPT_SECONDS, Nodes, Stopwatch
from ._request_binding import claims_of
from ._signing import proof

CHECKS = "urn:chancery:checks"
DELEGATED_SECONDS = 10.0
MAX_CACHED = 1024
Credential = Callable[[str, bool, float, float], dict[str, str]]


class Wanted(NamedTuple):
    """The parameters of a token request, and whether to bind the token with DPoP."""

    fields: tuple[tuple[str, str], ...]
    dpop: bool = False


@dataclass(repr=False)
class _Token:
    answer: Answer
    age: Callable[[], float]
    lifetime: float
    renew_after: float


@dataclass
class _Slot:
    token: _Token | None = None
    renewing: threading.Lock = field(default_factory=threading.Lock)


class Minter:
    """Mints and caches the tokens of one credential.

    A forked process does not reuse the cached tokens, because it has a different DPoP key.
    """

    def __init__(self, nodes: Nodes, credential: Credential) -> None:
        self._nodes, self._credential = nodes, credential
        self._slots: dict[tuple[int, Wanted], _Slot] = {}
        self._issuer = self._nonce = ""

    def issuer(self, deadline: float) -> str:
        if not (issuer := self._issuer):
            request = Request("GET", "/.well-known/oauth-authorization-server")
            answer = self._nodes.call(lambda: request, deadline)
            if not (issuer := answer.json().get("issuer", "")):
                why = f"sent no OAuth metadata (status {answer.status}): check the URL"
                raise Unavailable(f"{self._nodes.name} {why}")
            self._issuer = issuer
        return str(issuer)

    def cached(self, wanted: Wanted, refused: str | None) -> Answer | None:
        """The cached answer, unless its token was refused or needs renewal. This never blocks."""
        slot = self._slots.get((os.getpid(), wanted))
        if not slot or not (token := slot.token):
            return None
        if refused and token.answer.json()["access_token"] == refused:
            slot.token = None
            return None
        is_due = token.age() >= token.renew_after and not slot.renewing.locked()
        return None if is_due or token.age() >= token.lifetime else token.answer

    def get(self, wanted: Wanted, refused: str | None, deadline: float) -> Answer:
        """Return the token endpoint's answer, which holds a token or a refusal.

        A cached token is reused unless it equals `refused`. Raises `ChanceryError`.
        """
        if answer := self.cached(wanted, refused):
            return answer
        for key in list(self._slots)[:-MAX_CACHED]:
            self._slots.pop(key, None)
        slot = self._slots.setdefault((os.getpid(), wanted), _Slot())
        if not slot.renewing.acquire(timeout=max(deadline - time.monotonic(), 0)):
            raise Unavailable(f"no node of {self._nodes.name} answered in time")
        try:
            return self._renew(slot, wanted, deadline)
        finally:
            slot.renewing.release()

    def _renew(self, slot: _Slot, wanted: Wanted, deadline: float) -> Answer:
        if (old := slot.token) and old.age() < min(old.renew_after, old.lifetime):
            return old.answer
        if old and old.lifetime - old.age() > 2 * ATTEMPT_SECONDS:
            deadline = min(deadline, time.monotonic() + ATTEMPT_SECONDS)
        age = Stopwatch()
        try:
            answer = self._mint(wanted, deadline)
        except Unavailable as error:
            answer = Answer.unavailable(error)
        if old and old.age() < old.lifetime and answer.status in (429, 503):
            old.renew_after = old.age() + ATTEMPT_SECONDS
            return old.answer
        slot.token = None
        if "access_token" in (said := answer.json()):
            # `exp` is a whole second, so a token may expire a second before `expires_in` says.
            lifetime = said.get("expires_in", 0) - 1
            if {"subject_token", "may_act"} & dict(wanted.fields).keys():
                lifetime = min(lifetime, DELEGATED_SECONDS)
            slot.token = _Token(answer, age, lifetime, lifetime / 2)
        return answer

    def _mint(self, wanted: Wanted, deadline: float) -> Answer:
        issuer, asked = self.issuer(deadline), dict(wanted.fields)
        grant = {"grant_type": "client_credentials"}
        began, not_before = time.monotonic(), 0.0
        if is_exchange := "subject_token" in asked:
            grant["grant_type"] = "urn:ietf:params:oauth:grant-type:token-exchange"
            grant["subject_token_type"] = "urn:ietf:params:oauth:token-type:access_token"

        def prepare() -> Request:
            credential = self._credential(issuer, is_exchange, not_before, deadline)
            fields = [*(grant | credential).items(), *wanted.fields]
            url = f"{issuer.rstrip('/')}/oauth/token"
            headers = [("dpop", proof("POST", url, nonce=self._nonce))] if wanted.dpop else []
            return Request.form("/oauth/token", fields, *headers)

        for _ in range(3):
            answer = self._nodes.call(prepare, deadline)
            self._nonce, said = answer.headers.get("dpop-nonce", self._nonce), answer.json()
            # If the node refused this program's credential, retry once with a fresh one. The error
            # code for that is `invalid_grant`, except in a token exchange. There it is
            # `invalid_client`, because `invalid_grant` refers to the subject token.
            refusal = "invalid_client" if is_exchange else "invalid_grant"
            if said.get("error") == refusal and not not_before:
                not_before = began
            elif said.get("error") != "use_dpop_nonce":
                break
        if said.get("error") in ("invalid_client", "invalid_dpop_proof"):
            self._issuer = ""  # It may have been changed.
        if not wanted.dpop and "cnf" in claims_of(said.get("access_token", "")):
            raise TokenRefused(
                f"the token for {asked['resource']} is bound to the profile's certificate: "
                "token(), gRPC and bearer=True need a grant with `bearer`"
            )
        return answer
