"""When a DB-API connection may be used again after an error. These calls block.

The class of a driver's error does not show whether its connection has survived. And pg8000 leaves a response unread if
it fails to convert a parameter or a column, so each later statement would get the response to an earlier one. So a
connection is reused only after it has returned the result of a new query.

The state store and the shared log convert all values before they send anything, and close a connection after any error
that the server has not sent.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.postgres.errors import FAILED_TRANSACTION, is_of_network, sqlstate

if TYPE_CHECKING:
    from collections.abc import Callable

_ECHO: Final = "orbit_net is in step"


class Condition(Enum):
    """The condition of a connection after an error."""

    IN_STEP = auto()
    OUT_OF_STEP = auto()
    """It gets the responses to earlier statements. The server has not failed."""
    LOST = auto()


def examine(rows: Callable[[str], list[tuple[Any, ...]]], *, rolls_back: bool) -> Condition:
    """Find a connection's condition in one round trip. ``rows`` runs a query, after a ROLLBACK if ``rolls_back``."""
    try:
        found = rows(f"SELECT '{_ECHO}'")
    except Exception as error:  # noqa: BLE001 - of any driver
        if sqlstate(error) == FAILED_TRANSACTION and not rolls_back:
            return Condition.IN_STEP
        return Condition.LOST if sqlstate(error) or is_of_network(error) else Condition.OUT_OF_STEP
    return Condition.IN_STEP if found == [(_ECHO,)] else Condition.OUT_OF_STEP
