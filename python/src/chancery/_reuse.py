"""Reuses the nodes' verdicts, and renews the lease that allows it."""

from __future__ import annotations

import hashlib
import marshal
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, NamedTuple
from weakref import WeakSet

from . import _proofs
from ._direct import Direct
from ._errors import ChanceryError
from ._hit_reporter import HitReporter
from ._http import Answer, Request
from ._nodes import ATTEMPT_SECONDS
from ._reporter import Report
from ._verdicts import Validity, Verdict, Verdicts

RENEW_SECONDS = 1.0
"""How long the lease is renewed after it was last needed."""
FIRST_PAUSE, LONGEST_PAUSE = 0.25, 2.0
"""The pauses after failed renewals. Nodes block a client that they refuse often."""


class ReuseStats(NamedTuple):
    """How many of this process's calls reused a verdict, and how many went to a node."""

    hits: int = 0
    misses: int = 0

    @property
    def hit_rate(self) -> float:
        return self.hits / (self.hits + self.misses or 1)


def key_of(question: dict[str, Any], checks_tools: bool) -> bytes:
    """A digest of all that a verdict depends on, including the header of a DPoP proof.

    The tool is not part of it, because questions about tokens with tool limits name none.
    """
    get = question.get
    header = question["dpop"].partition(".")[0] if "dpop" in question else None
    requirements = get("resource"), get("scope"), get("require"), checks_tools
    parts = get("token"), get("certificate_sha256"), header, requirements
    # Version 2 writes equal values as equal bytes, whether or not they are shared or interned.
    return hashlib.sha256(marshal.dumps(parts, 2)).digest()


class Reuse:
    """What one process reuses from one cluster."""

    def __init__(self, direct: Direct) -> None:
        self._direct = direct
        self.reporter = HitReporter(direct)
        self._reset()
        _instances.add(self)

    def _reset(self) -> None:
        self.verdicts = Verdicts()
        self.hits = self.misses = 0
        self._lock = threading.Lock()
        self._watchers: dict[Callable[[], object], Validity] = {}
        self._needed_until = 0.0
        self._is_renewing = False

    def hit(
        self, key: bytes, question: dict[str, Any], proof: int | None
    ) -> tuple[Verdict, Report] | None:
        """Accept and report a call if a verdict may be reused for it. This does no I/O.

        `proof` is the fingerprint of the question's DPoP proof, if it has one.
        """
        proved = None if proof is None else self.verdicts.get(key)
        if proved and not _proofs.is_plainly_valid(question, proved.time + proved.age()):
            proved = None
        # Under this lock, no report can close the reporting before the call is queued.
        with self.reporter.lock:
            if not (
                (proof is None or proved)
                and (verdict := self.verdicts.get(key))  # The lease may have expired meanwhile.
                and self.reporter.allows_hit()
                and (proof is None or _proofs.accepted.add(proof, is_local=True))
            ):
                self.misses += 1
                return None
            self.hits += 1
            call = question["resource"], question["token"], question["method"]
            report = Report(self.reporter, *call, is_recorded=False)
        self.keep_lease()
        return verdict, report

    def ask(
        self, request: Request, deadline: float, key: bytes = b"", tags: tuple[str, ...] = ()
    ) -> tuple[Answer, dict[str, Any], Validity | None]:
        """Like `Direct.ask`, but also get a lease, and keep a reusable verdict under `key`.

        The last result is the validity of an accepted token, whose `tags` the answer may replace.
        """
        sent = self.verdicts.sending()

        def prepare() -> Request:
            nonlocal sent
            sent = self.verdicts.sending()
            return replace(request, headers=(*request.headers, ("chancery-lease", sent.position)))

        answer, said = self._direct.ask(prepare, deadline)
        if not (lease := said.get("lease")):
            return answer, said, None
        terms = said.get("reuse")
        validity = self.verdicts.apply(sent, lease, terms["tags"] if terms else tags)
        if validity and terms and terms["ms"]:
            claims, seconds = marshal.dumps(said["body"]), terms["ms"] / 1000
            self.verdicts.store(key, Verdict(validity, claims, sent.age, seconds, terms["time"]))
        if lease["changed"] or lease["forget"]:
            for wake, watched in self._watchers.copy().items():
                self._wake_if_in_doubt(wake, watched)
        return answer, said, validity if terms or tags else None

    @contextmanager
    def watching(self, validity: Validity, wake: Callable[[], object]) -> Iterator[None]:
        """Keep the lease, and call `wake` in any thread if the token may have been revoked."""
        self._watchers[wake] = validity
        try:
            self.keep_lease()
            self._wake_if_in_doubt(wake, validity)
            yield
        finally:
            self._watchers.pop(wake, None)

    def _wake_if_in_doubt(self, wake: Callable[[], object], validity: Validity) -> None:
        if not self.verdicts.lease_for(validity):
            with suppress(RuntimeError):  # Its event loop is closed.
                wake()

    def keep_lease(self) -> None:
        with self._lock:
            self._needed_until = time.monotonic() + RENEW_SECONDS
            if not self._is_renewing:
                # If no thread can be started, the next call tries again.
                with suppress(RuntimeError):
                    threading.Thread(target=self._renew, name="chancery-lease", daemon=True).start()
                    self._is_renewing = True

    def _renew(self) -> None:
        """Keep one renewal outstanding. A node holds it until something changes, or for 450 ms."""
        request, pause = Request.json("/lease", {}), FIRST_PAUSE
        while True:
            with self._lock:
                if not self._watchers and time.monotonic() >= self._needed_until:
                    self._is_renewing = False
                    return
            with suppress(ChanceryError):
                if "lease" in self.ask(request, time.monotonic() + ATTEMPT_SECONDS)[1]:
                    pause = FIRST_PAUSE
                    continue
            time.sleep(pause)
            pause = min(pause * 2, LONGEST_PAUSE)


_instances: WeakSet[Reuse] = WeakSet()


def _start_fork() -> None:
    """A forked process has none of its parent's threads, and reports its calls in its own name."""
    for reuse in _instances:
        reuse._reset()


os.register_at_fork(after_in_child=_start_fork)
