"""Errors that several ``state`` commands share."""

from __future__ import annotations

from typing import Final

NO_STATES: Final = "is not an OrbitNode, or an EmbeddedNode of 0.14 with replicated states"
"""Follows the address of a node that responds with UNIMPLEMENTED."""
