"""Reads the state in a record for a program that is not its actor. No I/O."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.scalars import accepting_offsets
from orbit_net._actors.classes.encoding.unknown_fields import DroppedFields
from orbit_net._actors.classes.records.document import parse_record, stored_state
from orbit_net.errors import ConfigurationError, DecodeError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


def state_reader(actor_type: type | str, required: Sequence[str] = ()) -> Callable[[str, str], Any]:
    """Return a function from an actor's ID and record to its state: an object for a class, and JSON for a name.

    It raises :class:`DecodeError`, also for a state that would take the default of a stored name in ``required``.
    """
    if isinstance(actor_type, str):
        return _read_json
    definition = ActorDefinition.of(actor_type)
    if not definition.stateful:
        raise ConfigurationError(f"{actor_type.__name__} has no state")
    return partial(_read, definition, DroppedFields(), required)


def _read_json(actor: str, text: str) -> Any:
    try:
        record = parse_record(text)
    except Mismatch as error:
        raise DecodeError(f"cannot read the stored state of {actor}: {error}") from None
    if "state" not in record:
        raise DecodeError(f"cannot read the stored state of {actor}: its record has no state")
    if record["state"] is None and "reminders" in record:  # it has stored no field yet, and None would mean "deleted"
        return {}
    return record["state"]


def _read(definition: ActorDefinition, unknown: DroppedFields, required: Sequence[str], actor: str, text: str) -> Any:
    try:
        record = parse_record(text)
        if "tags" in record:
            return accepting_offsets(_state_in, record, definition, unknown, required)
        return _state_in(record, definition, unknown, required)
    except Mismatch as error:
        raise DecodeError(f"cannot read the stored state of {actor}: {error}") from None
    except Exception as error:  # from an upgrade step or a default_factory; its text may have the state's values
        reason = f"an upgrade step or a default has raised {type(error).__name__}"
        raise DecodeError(f"cannot read the stored state of {actor}: {reason}") from error


def _state_in(
    record: dict[str, Any], definition: ActorDefinition, unknown: DroppedFields, required: Sequence[str]
) -> Any:
    state, version = stored_state(record)
    if state is None:
        _require(required, {})
        return definition.state.read(definition.state.default())
    if version > definition.version:
        raise Mismatch(f"it has schema version {version}: give this program the class of that version")
    if version < definition.version:  # through text, so that the state shares no object with an upgrade step
        state = definition.upgraded_json(state, version)
        _require(required, state)
        return definition.state.read(definition.state.completed(state), unknown)
    if required:
        _require(required, state)
    return definition.state.copied(state, unknown)


def _require(names: Sequence[str], state: Any) -> None:
    for name in names:
        if isinstance(state, dict) and name not in state:
            raise Mismatch(
                f"it lacks the queried field {name}, whose default_factory may give another value at each read: "
                "give the field a plain default, or assign it in each actor"
            )
