"""Validates a row of an import or of ``load()``, and converts it to the record that its class would write. No I/O."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.archive import state_size
from orbit_net._actors.classes.records.document import Document, parse_record, read_document
from orbit_net._actors.classes.records.editable import from_editable, imported
from orbit_net._actors.classes.records.reminders import Reminder
from orbit_net._actors.classes.records.schedule import MAX_ERROR
from orbit_net._actors.classes.turn import EARLIEST, MAX_MILLISECONDS, scheduled_arguments
from orbit_net._actors.state.store import MAX_STATE
from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_json
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.state.loads import Batch, Row
    from orbit_net._actors.state.store import Record

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MAY_HAVE_WRAPPER: Final = re.compile(r'"\$|\\u0024').search
"""Finds the ``$value`` and ``$type`` of the editable form, also behind an escape."""
_REMINDER_FIELDS: Final = frozenset({"method", "arguments", "due", "every", "failures", "next_attempt", "last_failure"})


class Incoming(NamedTuple):
    """A valid row.

    Attributes:
        actor: The actor's ID.
        definition: Its class.
        document: Its state and reminders.
        text: The record of that document.
        names_reminders: Whether the row has the field ``reminders``. Otherwise the actor keeps those that it has.
    """

    actor: str
    definition: ActorDefinition
    document: Document
    text: str
    names_reminders: bool

    def is_stored_as(self, record: Record) -> bool:
        """Return whether a record has this content, as the class reads it. The attempts of reminders do not count."""
        if record.data == self.text.encode():
            return True
        try:
            stored = read_document(parse_record(record.data), self.definition)
        except Exception:  # noqa: BLE001 - an upgrade step may raise anything, and such a record differs
            return False
        if self.names_reminders and _schedules(stored.reminders) != _schedules(self.document.reminders):
            return False
        return Document(stored.state).text(0) == Document(self.document.state).text(0)


def _schedules(reminders: Mapping[str, Reminder]) -> dict[str, Reminder]:
    return {name: one._replace(failures=0, retry=None, since=None, error=None) for name, one in reminders.items()}


def read_row(row: Row, actor_type: str, definition: ActorDefinition, batch: Batch) -> Incoming:
    """Validate a row of a batch. Raises :class:`Mismatch`, or the error of an upgrade step."""
    try:
        given = read_json(row.json, keep_digits=True)
    except ValueError as error:
        raise Mismatch(f"it is not valid JSON: {error}") from None
    if not isinstance(given, dict) or "state" not in given:
        raise Mismatch('it is not an object with the field "state"')
    version = given.get("schema", definition.version)
    if type(version) is not int or version < 1:
        raise Mismatch("it must be a positive integer", "schema")
    state = None
    if given["state"] is not None:
        if version == definition.version and not _MAY_HAVE_WRAPPER(row.json):
            state = definition.state.rewritten_if_known(given["state"])  # hot path: it takes a third of the time
        state = state or imported(definition, given["state"], version, actor_type, batch.dropped_fields)
    names_reminders = "reminders" in given and not batch.ignore_reminders
    document = Document(state)
    if names_reminders and given["reminders"] != {}:
        document = Document(state, _reminders(given["reminders"], definition))
    if state is None and not document.reminders:
        raise Mismatch("it is null, which only an actor with reminders may have; {} gives the defaults", "state")
    text = document.text(definition.version)
    # A character has at most four bytes, and measuring a record costs as much as the rest.
    if len(text) > MAX_STATE // 4 and (size := state_size(text.encode())) > MAX_STATE:
        raise Mismatch(f"the state and reminders take {size} bytes; the limit is {MAX_STATE}")
    return Incoming(row.actor, definition, document, text, names_reminders)


def _reminders(given: object, definition: ActorDefinition) -> dict[str, Reminder]:
    if not isinstance(given, dict):
        raise Mismatch("it must be an object", "reminders")
    reminders = {}
    for name, fields in given.items():
        try:
            reminders[name] = _reminder(fields, definition)
        except (Mismatch, ConfigurationError) as error:
            raise Mismatch(str(error), f"the reminder {quoted(name, 200)}") from None
    return reminders


def _reminder(fields: object, definition: ActorDefinition) -> Reminder:
    if not isinstance(fields, dict) or not isinstance(fields.get("method"), str):
        raise Mismatch('it must be an object with the name of a "method"')
    if unknown := sorted(fields.keys() - _REMINDER_FIELDS):
        raise Mismatch(f"it has the unknown field {quoted(unknown[0], 200)}")
    method = definition.method(fields["method"])
    given = from_editable(fields.get("arguments", []))
    if not isinstance(given, list):
        raise Mismatch("it must be an array", "arguments")
    try:
        method.parameters.check(given, {})
    except (TypeError, ValueError) as error:
        raise Mismatch(f"its arguments do not fit {method.name}: {error}") from None
    values, _ = method.decode(given, {})
    arguments, tags = scheduled_arguments(method, values, None, is_saved=True)
    due = _time(fields.get("due"), "due")
    retry = None
    if fields.get("next_attempt") not in (None, fields["due"]):
        retry = _time(fields["next_attempt"], "next_attempt")
    failures = fields.get("failures", 0)
    if type(failures) is not int or not 0 <= failures <= MAX_MILLISECONDS:
        raise Mismatch("it must be a number of attempts", "failures")
    failure = fields.get("last_failure")
    if failure is not None and not (isinstance(failure, str) and len(failure) <= MAX_ERROR):
        raise Mismatch(f"it must be null, or a string of at most {MAX_ERROR} characters", "last_failure")
    every = _period(fields.get("every"))
    return Reminder(method.name, read_json(arguments), due, every, failures, retry, tags=tags, error=failure)


def _time(text: Any, path: str) -> int:
    """Return the milliseconds since the epoch. ``state show`` prints a time beyond the year 9999 as that number."""
    try:
        if text.isdecimal() and len(text) > len("YYYYMMDD"):
            milliseconds = int(text)
        else:
            milliseconds = (datetime.fromisoformat(text) - _EPOCH) // timedelta(milliseconds=1)
    except (AttributeError, TypeError, ValueError):
        raise Mismatch("it must be a time in ISO 8601 with an offset, such as 2030-01-02T09:00:00Z", path) from None
    return min(max(milliseconds, EARLIEST), MAX_MILLISECONDS)


def _period(seconds: object) -> int | None:
    if seconds is None:
        return None
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or seconds <= 0:
        raise Mismatch("it must be null, or a positive number of seconds", "every")
    return max(round(min(seconds * 1_000, MAX_MILLISECONDS)), 1)
