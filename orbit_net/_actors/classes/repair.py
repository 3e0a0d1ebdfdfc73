"""Applies an operator's change to an actor's stored record, such as ``orbit-net state put``.

The change is made to the stored JSON, so an operator can also replace a state that the actor's class cannot read.

Before a repair starts, it waits in the actor's mailbox like a call. So if a method of the actor never returns, the
repair waits until ``actors.max_turn`` cancels that method.

- ``put`` takes a JSON document in the form that ``show --json`` prints. It reads the fields ``state`` and ``schema``,
  and ignores the document's reminders.
- If the document has no ``schema``, its state must be in the class's current form. If it has an older ``schema``, the
  state passes through the upgrade steps.
- ``put`` replaces the whole state, and is not a patch: a field that you omit gets its default. To guard against
  accidents, ``put`` rejects a document that omits a top-level field whose stored value differs from the default. In
  nested objects and protobuf messages, it only prints the values at risk, so edit the whole output of ``show --json``.
- ``put`` rejects a field that the class does not have. The exception is a field that the stored state already has with
  the same value, as it may after a rollback.
- ``put`` rejects a document that has a stored time without its time zone.
- To copy one actor's state to another actor, remove ``id`` from the document before you ``put`` it.
- A repair keeps the actor's stored idempotency keys, so a repeated call is still recognised.
- ``put`` and ``delete`` discard damaged data in the actor's record, and report what they have discarded. That may be
  the idempotency keys, a reminder or the whole record.
- The node that receives the command logs a warning with the operator's address.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from grpclib.const import Status

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.tags import with_tags
from orbit_net._actors.classes.records.archive import fitted, state_size
from orbit_net._actors.classes.records.document import FORMAT
from orbit_net._actors.classes.records.editable import check_zones, validated
from orbit_net._actors.classes.records.inspection import REMINDER, STATE, read_contents, read_parts, reminder_part
from orbit_net._actors.classes.records.receipts import read_receipts
from orbit_net._actors.classes.schema.guard import cause_of
from orbit_net._actors.classes.schema.migration import converted
from orbit_net._actors.state.store import MAX_COMMIT_BYTES, MAX_STATE, CommitFailed, Conflict, Write
from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_json, read_own_json, write_unicode_json

if TYPE_CHECKING:
    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.records.inspection import Parts
    from orbit_net._actors.state.store import StateStore

_log: Final = logging.getLogger("orbit_net.messaging")

_ATTEMPTS: Final = 3
"""A delayed commit of an earlier activation, or of a transaction, may still change the record."""
_CREATING: Final = ("put", "load", "restore")
"""The actions that need no stored actor."""


class Repair(NamedTuple):
    """A change, which nodes send to each other as a JSON array.

    Attributes:
        action: The kind of change.
        argument: The JSON of the new state in its editable form, or the name of the reminder. For ``load`` it is a
            record that a node has validated, whose state is stored. ``restore`` also stores its reminders.
        schema: The schema version of the new state; 0 for that of the class.
        if_version: The version that the record must have, or None.
    """

    action: Literal["put", "delete", "cancel", "migrate", "load", "restore"]
    argument: str = ""
    schema: int = 0
    if_version: int | None = None


class Outcome(NamedTuple):
    """The response to a repair, also a JSON array.

    Attributes:
        status: The name of a gRPC status.
        reason: The cause, unless that is OK.
        version: The record's new version.
        due: The time of its earliest reminder, or None.
        discarded: The parts that should have been kept, but were unreadable.
    """

    status: str
    reason: str = ""
    version: int = 0
    due: int | None = None
    discarded: tuple[str, ...] = ()


class _Rejected(Exception):
    def __init__(self, status: Status, reason: str) -> None:
        super().__init__(reason)
        self.status = status


async def apply(
    store: StateStore, actor: str, repair: Repair, definition: ActorDefinition | None, fence: int | None
) -> Outcome:
    """Change an actor's record. ``definition`` is None if no class is at hand, and ``fence`` without a claim."""
    for _ in range(_ATTEMPTS):
        is_sent = False
        try:
            write, discarded = await _prepare(store, actor, repair, definition, fence)
            is_sent = True
            [version] = await store.commit([write])
        except _Rejected as error:
            return Outcome(error.status.name, f"{actor} was not changed: {error}")
        except Conflict:
            continue
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            what = "may or may not have been" if is_sent and not isinstance(error, CommitFailed) else "was not"
            return Outcome(Status.UNAVAILABLE.name, f"{actor} {what} changed: {cause_of(error)}")
        return Outcome(Status.OK.name, "", version, write.due, discarded)
    return Outcome(Status.ABORTED.name, f"{actor} was not changed: another writer keeps changing it")


async def _prepare(
    store: StateStore, actor: str, repair: Repair, definition: ActorDefinition | None, fence: int | None
) -> tuple[Write, tuple[str, ...]]:
    """Return the write of a repair, and the parts that it discards."""
    record = await store.load(actor)
    version, stored_fence, previous_due = (0, 0, None) if record is None else (record.version, record.fence, record.due)
    if repair.if_version not in (None, version):
        raise _Rejected(Status.ABORTED, f"its record has version {version}, not {repair.if_version}")
    parts = await read_parts(store, record)
    if (
        repair.action not in _CREATING
        and parts.state.get("state") is None
        and not (parts.reminders or parts.unreadable)
    ):
        raise _Rejected(Status.NOT_FOUND, "it has no stored state or reminders")
    state, reminders, receipts, unreadable = _changed(parts, repair, definition, actor)
    fields = {"reminders": {name: one.fields() for name, one in reminders.items()}} if reminders else {}
    data = write_unicode_json({"format": FORMAT, **state, **fields, **receipts}).encode()
    due = min((one.next_attempt for one in reminders.values()), default=None)
    write = Write(actor, version, stored_fence if fence is None else fence, data, due, previous_due)
    if repair.action in (*_CREATING, "migrate") and (size := state_size(data)) > MAX_STATE:
        raise _Rejected(Status.INVALID_ARGUMENT, f"the state and reminders take {size} bytes; the limit is {MAX_STATE}")
    if len(data) > MAX_COMMIT_BYTES:
        [write] = await fitted(store, [write])
        if (size := len(write.data or b"")) > MAX_COMMIT_BYTES:
            raise _Rejected(Status.INVALID_ARGUMENT, f"its record takes {size} bytes; the limit is {MAX_COMMIT_BYTES}")
    return write, tuple(unreadable)


def _changed(parts: Parts, repair: Repair, definition: ActorDefinition | None, actor: str) -> Parts:
    """Return the parts after a repair. Of the unreadable ones, only those remain that it was not meant to remove."""
    state, reminders, _, unreadable = parts
    if repair.action == "put":
        state = _new_state(repair, definition, state, actor)
        removed = {STATE}
    elif repair.action == "delete":
        if deleted := read_receipts(parts.receipts).of_deleted_state().deleted:
            parts = parts._replace(receipts={**parts.receipts, "deleted": deleted})
        state, reminders = {"schema": state.get("schema", 1), "state": None}, {}
        removed = {STATE, *(part for part in unreadable if part.startswith(REMINDER))}
    elif repair.action in ("load", "restore"):
        new = read_contents(repair.argument.encode())
        state = new.state
        removed = {STATE}
        if repair.action == "restore":
            reminders = new.reminders
    elif repair.action == "migrate":
        state, removed = _migrated(parts, definition), set()
    else:
        name, removed = repair.argument, {reminder_part(repair.argument)}
        if others := [part for part in unreadable if part not in removed]:
            reason = f"{others[0]} cannot be read, and would be lost; use 'state put' or 'state delete'"
            raise _Rejected(Status.FAILED_PRECONDITION, reason)
        if name not in reminders and not unreadable:
            known = ", ".join(map(repr, list(reminders)[:10])) or "none"
            raise _Rejected(Status.NOT_FOUND, f"it has no reminder {quoted(name, 200)}; it has {known:.500}")
        reminders = {other: one for other, one in reminders.items() if other != name}
    lost = {part: cause for part, cause in unreadable.items() if part not in removed}
    return parts._replace(state=state, reminders=reminders, unreadable=lost)


def _migrated(parts: Parts, definition: ActorDefinition | None) -> dict[str, Any]:
    """Return the fields of a record for its state in the current schema."""
    if definition is None or not definition.stateful:
        raise _Rejected(Status.FAILED_PRECONDITION, "its node has no class with state for it")
    try:
        return converted(parts, definition)[0] or parts.state
    except Mismatch as error:
        raise _Rejected(Status.FAILED_PRECONDITION, str(error)) from None


def _new_state(repair: Repair, definition: ActorDefinition | None, old: dict[str, Any], actor: str) -> dict[str, Any]:
    """Return the fields of a record for the validated state of a put, which replace the ``old`` ones."""
    stored = old.get("state")
    if definition is None or not definition.stateful:
        reason = "no node hosts its type as an Actor with state, so the new state cannot be validated"
        raise _Rejected(Status.FAILED_PRECONDITION, reason)
    try:
        edited = read_json(repair.argument, keep_digits=True)
    except ValueError as error:
        raise _Rejected(Status.INVALID_ARGUMENT, f"the new state is not valid JSON: {error}") from None
    if edited is None:  # as shown for an actor that has only reminders
        if stored is not None:
            raise _Rejected(Status.INVALID_ARGUMENT, "the new state is null; to delete it, use 'state delete'")
        return {"schema": definition.version, "state": None}
    try:
        text, tags, *_ = validated(definition, edited, repair.schema or definition.version, stored)
        check_zones(with_tags(stored, old.get("tags")), with_tags(read_own_json(text), read_own_json(tags or "null")))
    except Mismatch as error:
        raise _Rejected(Status.INVALID_ARGUMENT, f"the new state is invalid: {error}") from None
    except Exception as error:  # noqa: BLE001 - an upgrade step may raise anything
        _log.error("failed to convert the state that an operator gave for %s", actor, exc_info=True)
        reason = f"converting the new state failed with {type(error).__name__}; see the log of its node"
        raise _Rejected(Status.INVALID_ARGUMENT, reason) from None
    return {"schema": definition.version, "state": read_own_json(text)} | (
        {"tags": read_own_json(tags)} if tags else {}
    )
