"""The row of the last fencing token of a lock, and its increase when a group goes back to an earlier state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.group.clock import wall_time

if TYPE_CHECKING:
    from collections.abc import Mapping

TOKEN_ROW: Final = "token"


def bumped_token(table: Mapping[str, str], bump: int) -> dict[str, str]:
    """Return the writes that put the next token above those that were issued after the state of ``table``.

    Tokens follow the clock, which needs no write. It also keeps them rising through a later restore of any backup. But
    a token that is ahead of the clock was only counted on, so it needs the ``bump``.

    Nodes that are restored at different times may store different rows. Each is high enough, only a leader reads it,
    and the next token replaces it on all nodes.
    """
    token = int(table.get(TOKEN_ROW, 0))
    return {TOKEN_ROW: str(token + bump)} if token > wall_time() * 1_000 else {}
