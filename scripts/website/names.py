"""Resolve unqualified names in docstrings, such as ``ConfigurationError``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sphinx.util.nodes import make_refnode

if TYPE_CHECKING:
    from docutils.nodes import Element


def find(app: Any, env: Any, reference: Any, content: Any) -> Element | None:
    """Return a link to the one public name that ends as the reference does, or None where there is none or more."""
    if reference.get("refdomain") != "py":
        return None
    end = f".{reference['reftarget'].rpartition('.')[2]}"
    known = env.domains.python_domain.objects
    found = [(name, entry) for name, entry in known.items() if name.endswith(end) and not entry.aliased]
    if len(found) != 1:
        return None
    [(name, entry)] = found
    return make_refnode(app.builder, reference["refdoc"], entry.docname, entry.node_id, content, name)
