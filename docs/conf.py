"""Sphinx configuration for ``make docs``."""

import sys
from pathlib import Path
from typing import Any

DOCS = Path(__file__).resolve().parent
sys.path.insert(0, str(DOCS.parent / "scripts"))

from website import attributes, names, outside, reference  # noqa: E402

import orbit_net  # noqa: E402

project = "orbit_net"
author = project_copyright = "The orbit_net authors"
version = release = orbit_net.__version__
html_title = f"orbit_net {version}"

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_copybutton"]
exclude_patterns = ["examples/greeter/generated"]

myst_heading_anchors = 4
autodoc_member_order = "bysource"
maximum_signature_line_length = 100
add_module_names = False
toc_object_entries_show_parents = "hide"
autodoc_preserve_defaults = True

# Names such as Channel exist in several modules, so references to them are ambiguous.
suppress_warnings = ["ref.python"]

html_theme = "furo"
html_static_path = ["_static"]
html_css_files = ["tables.css"]
html_copy_source = False
html_show_sphinx = False


def setup(app: Any) -> None:
    """Write the generated pages, and rewrite links that lead out of docs/."""
    folder = DOCS / "reference" / "api"
    pages = {folder / name: text for name, text in reference.pages().items()} | outside.copies(DOCS)
    folder.mkdir(exist_ok=True)
    for path in {*folder.iterdir()} - pages.keys():
        path.unlink()
    for path, text in pages.items():
        if not path.exists() or path.read_text("utf-8") != text:  # Sphinx skips unchanged files
            path.write_text(text, "utf-8")
    attributes.share()
    app.connect("source-read", _read)
    app.connect("autodoc-process-bases", reference.hide_private_bases)
    app.connect("autodoc-process-signature", reference.show_numeric_defaults)
    app.connect("object-description-transform", reference.anchor_repeated)
    app.connect("missing-reference", names.find)


def _read(app: Any, name: str, source: list[str]) -> None:
    page = DOCS / f"{name}.md"
    source[0] = outside.rewrite(source[0], page, page, DOCS)
