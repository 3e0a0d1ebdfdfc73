"""Converts the arguments of a call or a reminder to new objects for its turn. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

from orbit_net._actors.classes.argument_versions import version_conflict
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.turn import tagged
from orbit_net._base.strict_json import read_json, write_json
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.records.reminders import Reminder
    from orbit_net._actors.classes.turn import Turn
    from orbit_net._actors.replicated.due import DueReminder

Arguments: TypeAlias = "str | list[Any] | dict[str, Any]"
"""JSON text. Or, from a proxy of the same class in the same step, a new JSON value that fits the signature."""
_Decoded: TypeAlias = "tuple[Sequence[Any], Mapping[str, Any]]"


def decoded_arguments(
    actor_class: ActorClass, name: str, arguments: Arguments | DueReminder, tags: str, turn: Turn
) -> _Decoded:
    """Return the positional and the named arguments. Raises :class:`InvocationFailed`, or an error of their classes."""
    try:
        if isinstance(arguments, str):
            return _of_text(actor_class, name, arguments, tags, turn)
        if isinstance(arguments, list):
            return actor_class.definition.method(name).decode(arguments, {})
        if isinstance(arguments, dict):
            return actor_class.definition.method(name).decode((), arguments)
    except Mismatch as error:
        raise InvocationFailed(f"invalid argument {error}") from None
    return _of_reminder(arguments.reminder, turn)


def _of_text(actor_class: ActorClass, name: str, text: str, tags: str, turn: Turn) -> _Decoded:
    method = actor_class.definition.method(name)
    if text == "[]" and not tags and method.parameters.needs_none:  # hot path
        return (), {}
    placed, named = actor_class.bind(name, text)
    if not tags:
        return method.decode(placed, named)
    arguments = tagged(placed, named, tags)
    conflict = version_conflict(actor_class.definition.actor_class, method, tags)
    if conflict:
        raise InvocationFailed(conflict)
    return turn.decoded(method, *arguments, is_tagged=True)


def _of_reminder(reminder: Reminder, turn: Turn) -> _Decoded:
    try:
        method = turn.owner.definition.method(reminder.method)
        method.parameters.check(reminder.arguments, {})
        given = read_json(write_json(reminder.arguments))  # a copy, which the method may change
        return turn.decoded(method, *tagged(given, {}, write_json(reminder.tags)), is_tagged=True)
    except (ValueError, TypeError) as error:
        raise InvocationFailed(f"it does not fit the class: {error}") from None
