"""Recovers from a crash of rustc or Clippy.

They can crash on an incremental cache that an earlier commit left behind.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

CRASH = re.compile(r"^error: (internal compiler error|the compiler unexpectedly panicked)", re.MULTILINE)
# Captures the package that failed to build, and the name of its target unless that is the library.
FAILED = re.compile(r'^error: could not (?:compile|document) `([\w-]+)`(?: \(\w+ "([\w-]+)")?', re.MULTILINE)


def discard_after_crash(output: str) -> bool:
    """If Cargo's output shows a crash, deletes the caches of the crates that failed, and returns True."""
    if not CRASH.search(output):
        return False
    directory = Path(os.environ.get("CARGO_TARGET_DIR") or "target") / "debug/incremental"
    names = {(target or package).replace("-", "_") for package, target in FAILED.findall(output)}
    caches = [cache for name in names for cache in directory.glob(f"{name}-*")]
    for cache in caches:
        shutil.rmtree(cache, ignore_errors=True)
    return bool(caches)
