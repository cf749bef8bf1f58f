"""Checks that a test runs every command and code sample in the README and the guides.

A console block of a page in pages.txt is executed. Any other sample needs one of these lines above it:

    <!-- from PATH -->      It is an excerpt of this file, which a test runs.
    <!-- run by PATH -->    This test runs its commands.
"""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

PAGES = ["README.md", "docs/*.md", "docs/guides/*.md", "docs/getting-started/quickstart.md"]
BLOCK = re.compile(r"^(?:<!-- (from|run by) (\S+) -->\n)? *```(\w*)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
HIDDEN = re.compile(r"^<!-- hidden$.*?^-->$", re.DOTALL | re.MULTILINE)
SCAFFOLDING = re.compile(
    r"\b(until|while) .*; do sleep|tests/repository/handbook/|^\$ (mock_|eventually |append_options )"
)


def visible_scaffolding(root: Path) -> list[str]:
    """Each line of the manual that shows readers a wait loop or one of the runner's helpers."""
    found = []
    for page in sorted([*root.glob("docs/**/*.md"), *root.glob("examples/README.md")]):
        if "internals" in page.parts:
            continue
        visible = HIDDEN.sub(lambda block: "\n" * block[0].count("\n"), page.read_text())
        for number, line in enumerate(visible.splitlines(), start=1):
            if SCAFFOLDING.search(line):
                found.append(f"{page}:{number}: test scaffolding belongs in a hidden block")
    return found


def untested_samples(root: Path) -> list[str]:
    """Each sample that no test runs, or that differs from the file that it is from."""
    executed = re.split(r"[,\n]", Path(__file__).with_name("pages.txt").read_text())
    untested = []
    for page in sorted(page for pattern in PAGES for page in root.glob(pattern)):
        text = page.read_text()
        for block in BLOCK.finditer(text):
            marker, path, language, sample = block.groups()
            if marker is None:
                is_executed = language == "console" and str(page.relative_to(root)) in executed
                fault = None if is_executed or language == "text" else "no test runs this sample"
            elif not (root / path).is_file():
                fault = f"no such file: {path}"
            elif marker == "from" and not is_excerpt(sample, (root / path).read_text()):
                fault = f"this sample is not in {path}"
            else:
                fault = None
            if fault:
                line = text.count("\n", 0, block.start()) + 1
                untested.append(f"{page}:{line}: {fault}")
    return untested


def is_excerpt(sample: str, source: str) -> bool:
    """Whether the source has these consecutive lines, apart from their common indentation."""
    excerpt, lines = textwrap.dedent(sample).splitlines(), source.splitlines()
    windows = ("\n".join(lines[at : at + len(excerpt)]) + "\n" for at in range(len(lines)))
    return any(textwrap.dedent(window).splitlines() == excerpt for window in windows)
