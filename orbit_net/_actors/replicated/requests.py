"""The requests of actors that every leader evaluates, also one without classes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.replicated.rows import version_of
from orbit_net._transports.common.replication import Evaluation

if TYPE_CHECKING:
    from orbit_net._transports.common.replication import Execute, Read


def evaluate(classes: Execute | None, request: Any, read: Read) -> Evaluation:
    """Return a request's result and writes. ``["swap", versions, writes]`` writes if those rows have these versions."""
    if request[0] == "swap":
        _, versions, writes = request
        is_unchanged = all(version_of(read(row)) == version for row, version in dict(versions).items())
        return Evaluation(True, None, dict(writes)) if is_unchanged else Evaluation(False)
    if classes is not None:
        return classes(request, read)
    return Evaluation(False, ["lacks", request[1], request[3]] if request[0] == "call" else None)
