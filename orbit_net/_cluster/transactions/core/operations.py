"""Applies a transaction's operations to an actor's state, and detects an ``apply`` that forgot to return it.

The program's ``apply`` function gets an actor's state, and returns the new state. A result of None is ambiguous:
``apply`` may mean to delete the actor's data, or may just lack its ``return``. The two are distinguished by what has
happened to the state that was passed in:

- If ``apply`` has left it unchanged, None means deletion.
- If ``apply`` has emptied it, None means deletion too, since no data is left to lose.
- If ``apply`` has changed it in any other way, None is treated as a forgotten ``return``, and the invocation fails. A
  program would not modify a state that it means to delete.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.contracts import completed, is_written
from orbit_net._base.strict_json import read_json
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._cluster.transactions.behaviour import Behaviour
    from orbit_net._cluster.transactions.core.messages import TransactionOperation

    OnDeletion = Callable[[Behaviour, TransactionOperation, bool], None]

_MAX_COMPARED: Final = 1_000_000
"""Characters of states that one transaction notes for an actor: about 10 ms. Later operations are not checked."""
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


def state_after(
    behaviour: Behaviour, text: str, operations: Sequence[TransactionOperation], on_deletion: OnDeletion | None = None
) -> Any:
    """Return the state that ``operations`` make of the JSON ``text``. Raises whatever the behaviour raises.

    ``on_deletion`` gets each operation that deletes a state, and whether that state was checked for a change.
    """
    state, compared = read_json(text), 0
    for position, operation in enumerate(operations):
        # The first state can be read again. A later one need not be JSON, so its repr is noted.
        before = repr(state) if position and compared < _MAX_COMPARED else ""
        compared += len(before)
        argument, state = state, completed("apply()", behaviour.apply(state, operation))
        if state is not None:
            continue
        if not is_written(behaviour.apply):
            raise InvocationFailed(f"{type(behaviour).__name__} lacks apply(state, operation)")
        if not position:
            before = repr(read_json(text))
        if before and repr(argument) != before and argument not in ({}, []):
            raise InvocationFailed(
                "apply() changed its state in place and returned None; it must return the state. "
                "To delete the state, return None without changing it"
            )
        if argument is not None and on_deletion is not None:
            on_deletion(behaviour, operation, bool(before))
    return state
