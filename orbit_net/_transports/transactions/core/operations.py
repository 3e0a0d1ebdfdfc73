"""Applies a transaction's operations to an actor's state."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.contracts import completed, is_written
from orbit_net._base.strict_json import read_json
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.core.messages import TransactionOperation

_CONVERTED_KEY: Final = re.compile(r'"(?:-?\d[\d.e+-]*|true|false|null)":')
"""The JSON form of a key that is not a string. A state without such text needs no search."""


def converted_key(state: Any, text: str) -> str | None:
    """Return the ``repr`` of a key in ``state`` that has become a string in its JSON ``text``, or None."""
    pending = [state] if _CONVERTED_KEY.search(text) else []
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            for key in value:
                if not isinstance(key, str):
                    return repr(key)
            pending.extend(value.values())
        elif isinstance(value, (list, tuple)):
            pending.extend(value)
    return None


def state_after(behaviour: Behaviour, text: str, operations: Sequence[TransactionOperation]) -> Any:
    """Return the state that ``operations`` make of the JSON ``text``. Raises whatever the behaviour raises.

    Raises :class:`InvocationFailed` if ``apply`` turns a state into None, which is what a forgotten ``return`` does.
    """
    state = read_json(text)
    for operation in operations:
        given = state
        state = completed("apply()", behaviour.apply(given, operation))
        if state is not None:
            continue
        name = type(behaviour).__name__
        if not is_written(behaviour.apply):
            raise InvocationFailed(f"{name} lacks apply(state, operation)")
        if given is not None:
            raise InvocationFailed(
                f"{name}.apply() returned None; it must return the state on every path, even if that is unchanged. "
                "To clear the state, return an empty value such as {}"
            )
    return state
