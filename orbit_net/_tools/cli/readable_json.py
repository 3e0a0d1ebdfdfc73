"""JSON output that keeps non-ASCII text readable but escapes terminal control characters."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.encoding import is_unicode_output

if TYPE_CHECKING:
    from collections.abc import Callable


def readable(dump: Callable[[bool], str]) -> str:
    """Return what ``dump(ensure_ascii)`` gives: in ASCII if it has control characters or the output is not UTF-8."""
    text = dump(False)
    return text if is_unicode_output() and printable(text, "\n") == text else dump(True)
