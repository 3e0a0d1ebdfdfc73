"""Applies a transaction's operations to an actor's state, and detects an ``apply`` that forgot to return it.

None is a valid state, with which a behaviour deletes an actor's data. It is also the result of a function without
``return``. The evidence for the latter is that ``apply`` has changed its argument: that has no other purpose than to
keep the change.
"""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING, Any

from orbit_net._base.contracts import completed, is_written
from orbit_net._base.strict_json import read_json
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._cluster.transactions.behaviour import Behaviour
    from orbit_net._cluster.transactions.core.messages import TransactionOperation


def state_after(behaviour: Behaviour, text: str, operations: Sequence[TransactionOperation]) -> Any:
    """Return the state that ``operations`` make of the JSON ``text``. Raises whatever the behaviour raises."""
    state = read_json(text)
    for position, operation in enumerate(operations):
        argument, state = state, completed("apply()", behaviour.apply(state, operation))
        if state is not None:
            continue
        if not is_written(behaviour.apply):
            raise InvocationFailed(f"{type(behaviour).__name__} lacks apply(state, operation)")
        if _has_changed(behaviour, text, operations[: position + 1], argument):
            raise InvocationFailed(
                "apply() changed its state in place and returned None; it must return the state. "
                "To delete the state, return None without changing it"
            )
    return state


def _has_changed(behaviour: Behaviour, text: str, operations: Sequence[TransactionOperation], argument: Any) -> bool:
    """Return whether the last of ``operations`` has changed ``argument``, the state that it was given."""
    if argument is None or isinstance(argument, (str, int, float)):
        return False
    state = read_json(text)
    if len(operations) == 1:
        return bool(argument != state)
    # The state before the last operation is gone. A copy before each operation would slow down every transaction, so
    # they are repeated here instead: apply() is a pure function.
    for operation in operations[:-1]:
        state = behaviour.apply(state, operation)
    before = deepcopy(state)
    behaviour.apply(state, operations[-1])
    return bool(state != before)
