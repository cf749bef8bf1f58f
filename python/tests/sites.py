"""A service and its agents, which all reach a real node without a workload agent."""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from authority import Authority, free_port, wait_for
from chancery import Cluster

numbers = itertools.count()


@dataclass
class Site:
    authority: Authority
    name: str
    url: str
    cluster: Cluster
    """The service's."""
    profile: Path

    @classmethod
    def register(cls, authority: Authority, *, url: str = "", reuse: bool = False) -> Site:
        name, url = f"direct-{next(numbers)}", url or f"http://127.0.0.1:{free_port()}"
        profile = authority.service(name, url)
        return cls(authority, name, url, Cluster(profile=profile, reuse=reuse), profile)

    def agent(self, options: str = "", suffix: str = "agent") -> Cluster:
        name = f"{self.name}-{suffix}"
        profile, grant = self.authority.directory / name, f"{self.url} read {options}"
        self.authority.run("agent", "key", str(profile))
        key = f"--public-key={profile}/identity.pub"
        self.authority.run("agent", "register", name, "--owner=payments", key, "--grant", grant)
        return Cluster(profile=profile)

    def logged(self, count: int) -> list[tuple[str, str]]:
        def calls() -> list[dict[str, Any]]:
            return self.authority.calls(f"{self.name}-agent")

        wait_for(lambda: len(calls()) >= count, "the call log")
        return sorted((it.get("tool") or "", it["outcome"]) for it in calls())

    def count(self, outcome: str) -> int:
        """How many of the agent's calls the call log has with this outcome."""
        calls = self.authority.calls(f"{self.name}-agent")
        return sum(it.get("count", 1) for it in calls if it["outcome"] == outcome)

    def stop(self) -> None:
        self.authority.run("stop", f"{self.name}-agent")
