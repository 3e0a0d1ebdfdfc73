"""The request that writes rows if others are unchanged. It needs no code of the program, so any leader evaluates it."""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from orbit_net._transports.common.replication import Evaluation, Route

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._transports.common.replication import Read, Routes


class SwapRequest(NamedTuple):
    """Makes the ``writes`` if each row in ``versions`` has that :func:`version_of`. Otherwise it fails."""

    kind: Literal["swap"]
    versions: Mapping[str, int]
    writes: Mapping[str, str | None]


def version_of(text: str | None) -> int:
    """Return a digest of a row that fits a JSON number, or 0 for no row."""
    if text is None:
        return 0
    return int.from_bytes(blake2b(text.encode(), digest_size=6).digest()) + 1


def _swap(request: SwapRequest, read: Read) -> Evaluation:
    # dict() raises for another shape, before anything reaches the log.
    for row, version in dict(request.versions).items():
        if version_of(read(row)) != version:
            return Evaluation(False)
    return Evaluation(True, None, dict(request.writes))


SWAP_ROUTES: Final[Routes] = {"swap": Route(SwapRequest, _swap)}
