"""The cache of verdicts, against a model of a node and a network that reorders its answers."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Any

import pytest

from chancery._verdicts import Sent, Validity, Verdict, Verdicts

TOKENS = {b"%d" % it: (f"token {it}", f"agent {it % 3}") for it in range(8)}
REUSE_SECONDS = 6


@dataclass
class Node:
    """Each revision suspends or resumes one tag, or changes something that has no tag (None)."""

    now: float = 0
    log: list[str | None] = field(default_factory=list)
    leased_until: float = 0
    suspended: dict[str, float] = field(default_factory=dict)
    """When each suspension is acknowledged: once all earlier leases have expired."""

    def toggle(self, tag: str, *, is_announced: bool) -> None:
        self.log.append(tag if is_announced else None)
        if self.suspended.pop(tag, None) is None:
            self.suspended[tag] = max(self.now, self.leased_until)

    def grant(self, sent: Sent) -> dict[str, Any]:
        self.leased_until = self.now + 1
        changed = [None] if sent.position == "none" else self.log[int(sent.position) :]
        forget, revision = None in changed, len(self.log)
        lease = {"ms": 1000, "position": str(revision), "revision": revision, "forget": forget}
        return lease | {"changed": [] if forget else changed}

    def has_acknowledged_stop(self, token: bytes) -> bool:
        return any(self.suspended.get(tag, self.now) < self.now for tag in TOKENS[token])


@pytest.mark.parametrize("max_changes", [2, 1000])
def test_no_verdict_is_reused_after_its_stop_was_acknowledged(
    monkeypatch: pytest.MonkeyPatch, max_changes: int
) -> None:
    node = Node()
    monkeypatch.setattr("chancery._nodes.now", lambda: node.now)
    monkeypatch.setattr("chancery._nodes.time", type("Wall", (), {"time": lambda: 0}))
    monkeypatch.setattr("chancery._verdicts.MAX_CHANGES", max_changes)
    monkeypatch.setattr("chancery._verdicts.MAX_VERDICTS", 6)
    hits = 0
    for seed in range(40):
        node, verdicts, dice = Node(), Verdicts(), random.Random(seed)
        requests: list[tuple[Sent, bytes]] = []
        answers: list[tuple[Sent, bytes, dict[str, Any], bool]] = []
        watched: dict[bytes, Validity] = {}
        for _ in range(600):
            token, roll = dice.choice(list(TOKENS)), dice.random()
            if roll < 0.25:
                requests.append((verdicts.sending(), token))
            elif roll < 0.52 and requests:
                sent, token = requests.pop(dice.randrange(len(requests)))
                is_accepted = node.suspended.keys().isdisjoint(TOKENS[token])
                answers.append((sent, token, node.grant(sent), is_accepted))
            elif roll < 0.78 and answers:
                sent, token, lease, is_accepted = answer = answers.pop(dice.randrange(len(answers)))
                fate = dice.choice(["lost", "duplicated", *["delivered"] * 6])
                answers += [answer] if fate == "duplicated" else []
                validity = None if fate == "lost" else verdicts.apply(sent, lease, TOKENS[token])
                if validity and is_accepted:
                    watched[token] = validity
                    verdicts.store(token, Verdict(validity, b"", sent.age, REUSE_SECONDS, 0))
            elif roll > 0.95:
                node.toggle(dice.choice(TOKENS[token]), is_announced=dice.random() < 0.9)
            else:
                node.now += dice.expovariate(10)
            for token in dice.sample(list(TOKENS), 3):
                if verdict := verdicts.get(token):
                    hits += 1
                    assert not node.has_acknowledged_stop(token), seed
                    assert verdict.age() < REUSE_SECONDS, seed
                if token in watched and node.has_acknowledged_stop(token):
                    granted = verdicts.lease_for(watched[token])
                    assert not granted or granted.left() <= 0, seed
        assert len(verdicts._verdicts) <= 6
    assert hits > 3000


def test_large_claims_do_not_exceed_the_memory_limit() -> None:
    verdicts, claims = Verdicts(), bytes(10_000)
    sent = verdicts.sending()
    lease = Node().grant(sent) | {"ms": 3_600_000}
    validity = verdicts.apply(sent, lease, ())
    assert validity
    keys = [b"%d" % it for it in range(3000)]
    for key in keys * 2:
        verdicts.store(key, Verdict(validity, claims, sent.age, 3600, 0))
    assert [it for it in keys if verdicts.get(it)] == keys[-1400:]
