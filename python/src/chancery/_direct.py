"""Sends a service's verification requests directly to the nodes, without a workload agent."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ._endpoint import Endpoint
from ._errors import Unavailable
from ._http import Answer, Request
from ._minting import CHECKS, Minter, Wanted
from ._nodes import FAILOVER_SECONDS, Nodes, in_thread

if TYPE_CHECKING:
    from ._reuse import Reuse

CHECK_TOKEN = Wanted((("resource", CHECKS),))


class Misconfigured(Unavailable):
    """The cluster refuses the service itself, so a caller gains nothing by trying again."""


class Direct:
    """Like `Endpoint`, but sends requests to the cluster's nodes instead of a workload agent."""

    reuse: Reuse | None = None

    def __init__(self, nodes: Nodes, minter: Minter, *, has_certificate: bool) -> None:
        self.path = nodes.name
        self._nodes, self._minter, self._has_certificate = nodes, minter, has_certificate

    def ask(self, prepare: Callable[[], Request], deadline: float) -> tuple[Answer, dict[str, Any]]:
        """Send a request to a node. `prepare` builds it for each attempt.

        Returns the answer in the workload agent's format, and all that the node said.
        """
        token = None

        def authorized() -> Request:
            it = prepare()
            headers = (*it.headers, ("authorization", f"Bearer {token}")) if token else it.headers
            return Request(it.method, f"/v1{it.target}", it.content_type, it.body, headers)

        for _ in range(2):
            if not self._has_certificate:
                answer = self._minter.get(CHECK_TOKEN, token, deadline)
                if not (token := answer.json().get("access_token")):
                    break
            answer = self._nodes.call(authorized, deadline)
            if answer.status != 401 or not token:
                break
        said = answer.json()
        if answer.status == 200 and said.keys() >= {"status", "headers", "body"}:
            body = json.dumps(said["body"]).encode()
            return Answer(said["status"], said["headers"], body), said
        why = said.get("error_description") or f"status {answer.status}"
        reason = said.get("reason", "")
        if answer.status in (429, 503):
            raise Unavailable(why, reason=reason)
        raise Misconfigured(f"the cluster refuses this service: {why}", reason=reason)

    def call(self, request: Request, *, retry_for: float) -> Answer:
        deadline = time.monotonic() + max(retry_for, FAILOVER_SECONDS)
        if request.target == "/identity":
            return Answer(200, {}, json.dumps({"issuer": self._minter.issuer(deadline)}).encode())
        return self.ask(lambda: request, deadline)[0]

    async def call_async(self, request: Request, *, retry_for: float) -> Answer:
        return await in_thread("checks", partial(self.call, request, retry_for=retry_for))

    def deliver(self, request: Request, seconds: float) -> Answer:
        try:
            return self.ask(lambda: request, time.monotonic() + seconds)[0]
        except Misconfigured as error:
            raise ConnectionError(error) from None
        except Unavailable as error:
            return Answer.unavailable(error)


Checker = Endpoint | Direct
