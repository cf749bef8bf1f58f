"""The responses to calls that are refused, following RFC 6750 and RFC 9728."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable

from ._errors import ChanceryError
from ._http import Answer

DPOP_ALGORITHMS = ("ES256", "EdDSA", "Ed25519")
log = logging.getLogger("chancery")


class Refused(ChanceryError):
    """A service must not serve this call. Answer it with `status`, `headers` and `body`."""

    def __init__(
        self, status: int, code: str, description: str, challenge: str = "", retry_after: str = ""
    ) -> None:
        super().__init__(description, code=code)
        self.status = status
        self.body = json.dumps({"error": code, "error_description": description}).encode()
        self.headers = {"content-type": "application/json"}
        if challenge:
            self.headers["www-authenticate"] = challenge
        if retry_after:
            self.headers["retry-after"] = retry_after

    def _complete_challenge(
        self, headers: Iterable[tuple[bytes, bytes]], metadata_url: str
    ) -> None:
        """Use the request's scheme, and say where the client learns how to get a token."""
        if challenge := self.headers.get("www-authenticate"):
            uses_dpop = dict(headers).get(b"authorization", b"")[:5].lower() == b"dpop "
            if challenge.startswith("Bearer ") and uses_dpop:
                algorithms = " ".join(DPOP_ALGORITHMS)
                challenge = f'DPoP algs="{algorithms}",{challenge.removeprefix("Bearer")}'
            comma = "," if "=" in challenge else ""
            challenge = f'{challenge}{comma} resource_metadata="{metadata_url}"'
            self.headers["www-authenticate"] = challenge


def challenged(status: int, code: str, description: str, error: str = "") -> Refused:
    challenge = f'Bearer error="{error or code}", error_description="{description}"'
    return Refused(status, code, description, challenge)


def as_answered(answer: Answer) -> Refused:
    """The refusal of a workload agent or a node."""
    said, retry_after = answer.json(), answer.headers.get("retry-after", "1")
    code, why = str(said.get("error", "invalid_token")), str(said.get("error_description", ""))
    if answer.status == 429:
        return throttled(retry_after)
    if answer.status not in (400, 401, 403):
        log_unchecked(why or f"the workload agent returned {answer.status}")
        return unknown(retry_after)
    challenge = answer.headers.get("www-authenticate") or ("Bearer" if answer.status == 401 else "")
    return Refused(answer.status, code, why, challenge)


def log_unchecked(why: object) -> None:
    log.error("a request was refused, since its token cannot be checked: %s", why)


def throttled(retry_after: str) -> Refused:
    why = "the agent is throttled; try again later"
    return Refused(429, "throttled", why, retry_after=retry_after)


def unknown(retry_after: str = "1") -> Refused:
    """The token's status cannot be determined."""
    why = "tokens cannot be checked at the moment; try again"
    return Refused(503, "temporarily_unavailable", why, retry_after=retry_after)


def insufficient_scope(missing: str) -> Refused:
    why = f"the token does not have the scope `{missing}`: get a token with that scope"
    challenge = f'Bearer error="insufficient_scope", scope="{missing}"'
    return Refused(403, "insufficient_scope", why, challenge)


def stopped() -> Refused:
    """The request's work was interrupted.

    A 401 would make the client send the request again, although it may have had an effect.
    """
    why = "the token is no longer valid, so the request was stopped; it may have had an effect"
    return challenged(403, "stopped", why, "invalid_token")


def not_allowed(description: str) -> Refused:
    return Refused(403, "tool_call_not_allowed", description)


def too_long(limit: int) -> Refused:
    why = f"with a request-bound token, the body may have at most {limit} bytes"
    return Refused(413, "invalid_request", why)
