"""What became of a proposal."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from orbit_net._base.public import set_module


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Applied:
    """A proposal that is committed and applied: where it stands in the log, and what the state machine returned."""

    index: int
    result: Any
