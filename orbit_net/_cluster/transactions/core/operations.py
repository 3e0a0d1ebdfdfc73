"""Applies a transaction's operations to an actor's state, and detects an ``apply`` that forgot to return it.

An ``apply`` that returns None may mean to delete the actor's data, since None is a valid state. It may also just lack
its ``return``. If ``apply`` has changed its argument, the ``return`` is taken to be missing: nothing changes a state
only to delete it. The exception is an ``apply`` that empties its argument. That may be part of a deletion, and leaves
no data to lose.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.contracts import completed, is_written
from orbit_net._base.strict_json import read_json
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._cluster.transactions.behaviour import Behaviour
    from orbit_net._cluster.transactions.core.messages import TransactionOperation

_MAX_COMPARED: Final = 1_000_000
"""Characters of states that one transaction notes for an actor: about 10 ms. Later operations are not checked."""


def state_after(behaviour: Behaviour, text: str, operations: Sequence[TransactionOperation]) -> Any:
    """Return the state that ``operations`` make of the JSON ``text``. Raises whatever the behaviour raises."""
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
    return state
