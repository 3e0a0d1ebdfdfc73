"""Reads the state in a record for a program that is not its actor. No I/O."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.scalars import accepting_offsets
from orbit_net._actors.classes.encoding.unknown_fields import DroppedFields
from orbit_net._actors.classes.records.document import parse_record, stored_state
from orbit_net._base.strict_json import read_json
from orbit_net.errors import ConfigurationError, DecodeError

if TYPE_CHECKING:
    from collections.abc import Callable


def state_reader(actor_type: type | str) -> Callable[[str, str], Any]:
    """Return a function from an actor's ID and record to its state: an object for a class, and JSON for a name."""
    if isinstance(actor_type, str):
        return _read_json
    definition = ActorDefinition.of(actor_type)
    if not definition.stateful:
        raise ConfigurationError(f"{actor_type.__name__} has no state")
    return partial(_read, definition, DroppedFields())


def _read_json(_actor: str, text: str) -> Any:
    record = read_json(text)
    if record["state"] is None and "reminders" in record:  # it has stored no field yet, and None would mean "deleted"
        return {}
    return record["state"]


def _read(definition: ActorDefinition, unknown: DroppedFields, actor: str, text: str) -> Any:
    try:
        record = parse_record(text)
        if "tags" in record:
            return accepting_offsets(_state_in, record, definition, unknown)
        return _state_in(record, definition, unknown)
    except Mismatch as error:
        raise DecodeError(f"cannot read the stored state of {actor}: {error}") from None


def _state_in(record: dict[str, Any], definition: ActorDefinition, unknown: DroppedFields) -> Any:
    state, version = stored_state(record)
    if state is None:
        return definition.state.read(definition.state.default())
    if version > definition.version:
        raise Mismatch(f"it has schema version {version}: give this program the class of that version")
    if version < definition.version:  # through text, so that the state shares no object with an upgrade step
        return definition.state.read(definition.upgraded(state, version), unknown)
    return definition.state.copied(state, unknown)
