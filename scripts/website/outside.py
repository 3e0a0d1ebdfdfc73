"""Links to files outside docs/: some root files become pages, and other links become plain text."""

from __future__ import annotations

import re
from os.path import relpath
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

PAGES = {
    "CHANGELOG.md": "reference/changelog.md",
    "SECURITY.md": "reference/vulnerabilities.md",
    "README.md": "index.md",
}
"""Files of the root, and the pages below docs/ that have their text."""

_LINK = re.compile(r"\[([^\]]+)\]\(([^)#\s]+)(#[\w-]+)?\)")


def rewrite(text: str, source: Path, page: Path, docs: Path) -> str:
    """Return the text of ``source`` with its links made relative to ``page``."""

    def link(found: re.Match[str]) -> str:
        label, target, anchor = found.groups()
        there = (source.parent / target).resolve()
        if not there.exists() or (source == page and there.is_relative_to(docs)):
            return found[0]
        if there.parent == docs.parent and there.name in PAGES:
            there, anchor = docs / PAGES[there.name], ""
        elif not there.is_relative_to(docs):
            return label
        return f"[{label}]({relpath(there, page.parent)}{anchor or ''})"

    return _LINK.sub(link, text)


def copies(docs: Path) -> dict[Path, str]:
    """Return the text of each page that is a copy of a root file."""
    pages = {}
    for name, place in PAGES.items():
        source, page = docs.parent / name, docs / place
        if name != "README.md":
            pages[page] = rewrite(source.read_text("utf-8"), source, page, docs)
    return pages
