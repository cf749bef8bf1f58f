"""Sends a service's verification requests directly to the nodes, without a workload agent."""

from __future__ import annotations

import json
import os
import time
from dataclasses import replace

from . import _reasons as reasons
from ._cluster import Cluster
from ._endpoint import Endpoint
from ._errors import Unavailable
from ._http import Answer, Request
from ._minting import CHECKS, Wanted
from ._nodes import FAILOVER_SECONDS, in_thread

CHECK_TOKEN = Wanted((("resource", CHECKS),))


class Misconfigured(Unavailable):
    """The cluster refuses the service itself, so a caller gains nothing by trying again."""


class Direct:
    """Like `Endpoint`, but sends requests to the cluster's nodes instead of a workload agent."""

    def __init__(self, cluster: Cluster) -> None:
        self.path = cluster._nodes.name
        self._cluster = cluster

    def ask(self, request: Request, deadline: float) -> tuple[Answer, int | None]:
        """Send a request to a node.

        Returns the answer in the workload agent's format, and the node's revision if it sent one.
        """
        token = None
        for _ in range(2):
            sent = replace(request, target=f"/v1{request.target}")
            if not self._cluster._identity:
                answer = self._cluster._minter.get(CHECK_TOKEN, token, deadline)
                if not (token := answer.json().get("access_token")):
                    break
                sent = replace(sent, headers=(*sent.headers, ("authorization", f"Bearer {token}")))
            answer = self._cluster._nodes.call(lambda: sent, deadline)  # noqa: B023
            if answer.status != 401 or not token:
                break
        said = answer.json()
        if answer.status == 200 and said.keys() >= {"status", "headers", "body"}:
            body = json.dumps(said["body"]).encode()
            return Answer(said["status"], said["headers"], body), said.get("revision")
        why = said.get("error_description") or f"status {answer.status}"
        if said.get("reason") == reasons.EVERYTHING_SUSPENDED and request.target == "/verify":
            # While the whole cluster is suspended, the service cannot get its own token for
            # verification. No caller's token is valid then either, so answer 401.
            body = b'{"error": "invalid_token", "error_description": "the token is not accepted"}'
            return Answer(401, {"www-authenticate": 'Bearer error="invalid_token"'}, body), None
        if answer.status in (429, 503):
            raise Unavailable(why)
        raise Misconfigured(f"the cluster refuses this service: {why}")

    async def call_async(self, request: Request, *, retry_for: float) -> Answer:
        deadline = time.monotonic() + max(retry_for, FAILOVER_SECONDS)
        if request.target == "/identity":
            issuer = await in_thread("checks", self._cluster._minter.issuer, deadline)
            return Answer(200, {}, json.dumps({"issuer": issuer}).encode())
        return (await in_thread("checks", self.ask, request, deadline))[0]

    def deliver(self, request: Request, seconds: float) -> Answer:
        try:
            return self.ask(request, time.monotonic() + seconds)[0]
        except Misconfigured as error:
            raise ConnectionError(error) from None
        except Unavailable as error:
            return Answer.unavailable(error)


Checker = Endpoint | Direct


def checker(socket: str | os.PathLike[str] | None, cluster: Cluster | None) -> Checker:
    if cluster is not None and not isinstance(cluster, Cluster):
        raise TypeError("cluster must be a chancery.Cluster, such as Cluster.from_env()")
    if cluster and socket:
        raise ValueError("pass either cluster or socket: a cluster needs no workload agent")
    return Direct(cluster) if cluster else Endpoint.at(socket)
