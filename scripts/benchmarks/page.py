"""The page of measured figures, of which each benchmark rewrites its own section."""

from __future__ import annotations

import re
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "benchmarks.md"


def write_section(name: str, markdown: str, page: Path = PAGE) -> None:
    """Replace the section ``name`` with a report, demoting its headings. Append it if the page has no such section."""
    start, end = f"<!-- {name} -->", f"<!-- /{name} -->"
    text = page.read_text("utf-8") if page.exists() else ""
    if start not in text:
        text += f"\n{start}{end}\n"
    before, _, rest = text.partition(start)
    body = re.sub(r"^#", "##", markdown.strip(), flags=re.MULTILINE)
    page.write_text(f"{before}{start}\n\n{body}\n\n{rest[rest.index(end) :]}", "utf-8")
