"""Applies a transaction's operations to an actor's state, and checks that the result can be stored as it is."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.contracts import completed, is_written
from orbit_net._base.log.escape import quoted
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_own_json, write_json
from orbit_net._transports.transactions.core.records import REMOVED
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net.model import AddressableReference


@set_module("orbit_net.transactions")
class Removal(Enum):
    """The type of :data:`REMOVE`, for the annotation of a participant's ``apply``."""

    REMOVE = "remove"


REMOVE: Final = Removal.REMOVE
"""The result of a participant's ``apply`` that removes the actor's state. The actor then has its initial state."""


def initial_text(behaviour: Behaviour, actor: AddressableReference) -> str:
    """Return an actor's initial state as JSON. Raises like :func:`text_after`."""
    return _text_of(completed("initial()", behaviour.initial(actor)), behaviour, "initial")


def text_after(
    behaviour: Behaviour, actor: AddressableReference, text: str, operations: Sequence[TransactionOperation]
) -> str:
    """Return the JSON that ``operations`` make of the JSON ``text``, or REMOVED. Raises whatever the behaviour raises.

    Raises :class:`InvocationFailed` for a state that JSON would change, and for one that has become None, which is what
    a forgotten ``return`` does.
    """
    state = read_own_json(text)
    for operation in operations:
        given = read_own_json(initial_text(behaviour, actor)) if state is REMOVE else state
        state = completed("apply()", behaviour.apply(given, operation))
        if state is not None:
            continue
        name = type(behaviour).__name__
        if not is_written(behaviour.apply):
            raise InvocationFailed(f"{name} lacks apply(state, operation)")
        if given is not None:
            raise InvocationFailed(
                f"{name}.apply() returned None; it must return the state on every path, even if that is unchanged. "
                "To remove the state, return orbit_net.transactions.REMOVE"
            )
    return REMOVED if state is REMOVE else _text_of(state, behaviour, "apply")


def _text_of(state: Any, behaviour: Behaviour, method: str) -> str:
    try:
        text = write_json(state)
    except (TypeError, ValueError) as error:  # it names a type, and has no data
        fault = str(error)
    else:
        if type(state) is int or (stored := read_own_json(text)) == state:
            return text
        fault = _difference("state", state, stored)
    name = type(behaviour).__name__
    raise InvocationFailed(f"{name}.{method}() returned a state that would not come back from JSON as it is: {fault}")


def _difference(place: str, given: Any, stored: Any) -> str:
    """Describe the first place at which a value differs from its copy through JSON."""
    parts: list[tuple[object, Any, Any]] = []
    if isinstance(given, tuple):
        return f"{place} is a tuple; use a list"
    if isinstance(given, list):
        parts = list(zip(range(len(given)), given, stored, strict=True))
    if isinstance(given, dict):
        for key, value in given.items():
            if not isinstance(key, str) or key not in stored:
                return f"{place} has the key {quoted(key)}; use strings as keys"
            parts.append((key, value, stored[key]))
    for key, value, copy in parts:
        if copy != value:
            return _difference(f"{place}[{quoted(key)}]", value, copy)
    return f"{place} is a {type(given).__name__} that differs from its copy"
