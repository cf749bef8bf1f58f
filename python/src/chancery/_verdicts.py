"""The verdicts that a process may reuse, and the lease under which it may. This does no I/O.

A node's answer lists the tags that have changed since this process's position. They are only noted
here, and compared with a verdict's tags when it is used. So a revocation costs no scan, and a call
need not register in order to learn of one.
"""

from __future__ import annotations

import sys
import threading
from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._nodes import Stopwatch

MAX_VERDICTS = 20_000
MAX_BYTES = 14_000_000
"""The limit on the size of all claims and tags, which matters only if tokens are large."""
MAX_CHANGES = 10_000


class Lease(NamedTuple):
    age: Stopwatch
    seconds: float

    def left(self) -> float:
        return self.seconds - self.age()


class Sent(NamedTuple):
    """The state in which a request was sent to a node."""

    generation: object
    position: str
    age: Stopwatch


@dataclass(slots=True, eq=False)
class Validity:
    """A token was not revoked through `revision`, and only a change of its `tags` can revoke it."""

    generation: object
    revision: int
    tags: tuple[str, ...]


@dataclass(slots=True, eq=False, repr=False)
class Verdict:
    """A node's acceptance of a token."""

    validity: Validity
    claims: bytes
    """Marshalled, so that they are compact, and each call gets its own copy."""
    age: Stopwatch
    seconds: float
    """The age up to which it may be reused."""
    time: int
    """The node's time when it decided."""

    @property
    def size(self) -> int:
        return len(self.claims) + 32 * len(self.validity.tags)


class Verdicts:
    """Any thread may use this, and answers may arrive in any order."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._forget("none", 0, Lease(Stopwatch(), 0))

    def _forget(self, position: str, revision: int, lease: Lease) -> None:
        self._generation = object()
        self._position, self._revision, self._lease = position, revision, lease
        self._verdicts: OrderedDict[bytes, Verdict] = OrderedDict()
        self._bytes = 0
        self._changes: OrderedDict[str, int] = OrderedDict()
        """For each changed tag, a revision that includes its last change."""
        self._horizon = 0
        """Changes up to this revision may be missing from `_changes`."""

    def sending(self) -> Sent:
        with self._lock:
            return Sent(self._generation, self._position, Stopwatch())

    def apply(self, sent: Sent, granted: dict[str, Any], tags: Iterable[str]) -> Validity | None:
        """Apply an answer's `lease`, and return the validity of a token that the answer accepts.

        Returns None if a later answer has overtaken it, because changes may have been missed.
        """
        revision, lease = granted["revision"], Lease(sent.age, granted["ms"] / 1000)
        with self._lock:
            if sent.generation is not self._generation:
                return None
            if granted["forget"]:
                self._forget(granted["position"], revision, lease)
            for tag in granted["changed"]:
                self._changes[tag] = max(self._changes.pop(tag, 0), revision)
            while len(self._changes) > MAX_CHANGES:
                self._horizon = max(self._horizon, self._changes.popitem(last=False)[1])
            self._lease = max(self._lease, lease, key=Lease.left)
            if revision < self._revision:
                return None
            self._position, self._revision = granted["position"], revision
            return Validity(self._generation, revision, tuple(map(sys.intern, tags)))

    def lease_for(self, validity: Validity) -> Lease | None:
        """The latest lease, which may have expired. None if the token may have been revoked."""
        with self._lock:
            if validity.generation is not self._generation:
                return None
            if (known := validity.revision) < self._revision:
                changes = (self._changes.get(tag, 0) for tag in validity.tags)
                if max(changes, default=0) > known or self._horizon > known:
                    return None
                validity.revision = self._revision
            return self._lease

    def store(self, key: bytes, verdict: Verdict) -> None:
        with self._lock:
            if replaced := self._verdicts.pop(key, None):
                self._bytes -= replaced.size
            self._verdicts[key] = verdict
            self._bytes += verdict.size
            while len(self._verdicts) > MAX_VERDICTS or self._bytes > MAX_BYTES:
                self._bytes -= self._verdicts.popitem(last=False)[1].size

    def get(self, key: bytes) -> Verdict | None:
        """The verdict, if it may be reused now."""
        verdict = self._verdicts.get(key)
        if verdict and verdict.age() < verdict.seconds:
            lease = self.lease_for(verdict.validity)
            if lease and lease.left() > 0:
                return verdict
        return None
