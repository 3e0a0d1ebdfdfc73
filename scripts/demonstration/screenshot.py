"""The screenshot of ``orbit-net top``: ``python scripts/demo.py --picture docs/top.svg``."""

from __future__ import annotations

import io
import re
from pathlib import Path
from typing import Final

from rich.console import Console

from orbit_net._tools.cli.cluster import Screen
from orbit_net._tools.cli.cluster.picture import Picture
from orbit_net._tools.cli.cluster.view import KEYS

_WIDTH: Final = 118
_HEIGHT: Final = 27
_WEB_FONT: Final = re.compile(r"@font-face \{.*?\}\s*|Fira Code, |font-variant-east-asian: full-width;\s*", re.DOTALL)
"""The CSS of rich's web font."""


def save_screenshot(screen: Screen, path: Path) -> None:
    """Write a screen as an SVG that uses a local font and loads no external resources."""
    console = Console(
        file=io.StringIO(), record=True, force_terminal=True, color_system="truecolor", width=_WIDTH, height=_HEIGHT
    )
    console.print(Picture(screen, KEYS))
    drawn = console.export_svg(title="orbit-net top")
    path.write_text(_WEB_FONT.sub("", drawn), "utf-8")
