"""Links between the project's pages."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

LINK = re.compile(r"\]\((?!https?:|mailto:)([^)\s#]*)(?:#([^)\s]*))?\)")
CODE = re.compile(r"```.*?```|`[^`\n]*`", re.DOTALL)


def broken_links(root: Path) -> list[str]:
    """Each link that leads to no file, or to no heading of its page."""
    pages = [*root.glob("*.md"), *root.glob("docs/**/*.md"), *root.glob("deploy/**/*.md")]
    pages += [*root.glob("examples/**/README.md"), *root.glob("*/README.md")]
    broken = []
    for page in sorted(set(pages)):
        text = CODE.sub(lambda found: "\n" * found[0].count("\n"), page.read_text())
        for link in LINK.finditer(text):
            target = page.parent / link[1] if link[1] else page
            if not target.exists() or (link[2] and link[2] not in anchors(target)):
                line = text.count("\n", 0, link.start()) + 1
                broken.append(f"{page}:{line}: broken link: {link[0][2:-1]}")
    return broken


@cache
def anchors(page: Path) -> frozenset[str]:
    """The URL fragments of a page's headings."""
    headings = re.findall(
        r"^#+ (.*)$", re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL), re.MULTILINE
    )
    plain = (re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading).lower() for heading in headings)
    return frozenset(re.sub(r"[^\w\- ]", "", heading).strip().replace(" ", "-") for heading in plain)
