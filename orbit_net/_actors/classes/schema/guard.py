"""Keeps a node from running classes that would misread the stored state, and records their schemas in the store.

The problem
-----------

An actor's state is stored as JSON, and may be read years later by a changed class. Suppose that the field
``balance: int = 0`` is renamed to ``amount``. Each stored actor then loads without an error, and with an amount of
zero. A node cannot find such a change by reading all records when it starts: there may be millions, and an older node
may still be writing more.

The idea
--------

The check compares classes, and not records. Each node describes its classes as *schemas* (:mod:`.schemas`). For each
actor type, the store has a record ``#schema/Type`` (:mod:`.history`). That record lists every schema that a stored
actor of the type might still have.

A starting node compares its own schema with each recorded one (:mod:`.rules`). The changes that it finds are called
*findings*, and fall into three groups:

- A change that would silently alter or hide values is an error. The node does not start, unless the store has no actor
  of that type.
- A change that only makes some records fail to load does not stop the node, because those loads raise an error and lose
  no data. ``orbit-net state check`` reports such a change.
- Any other change is safe, or gets a warning.

Schemas cannot show a change of meaning, such as cents to euros. For such a change, a class raises its
``schema_version``, and declares a function for each earlier version in ``upgrade_steps``. :mod:`.upgrade_steps` checks
that those leave no replaced field behind.

An example
----------

1. The first node starts with ``Account(balance: int)``, and records that schema.
2. The next release has ``Account(amount: int)``. The rules take this for a rename, because a single deployment removes
   one field and adds another. The node stops with an error that names the fields and the remedies.
3. The developer writes ``amount: Annotated[int, stored_as("balance")]``. The stored form is now unchanged, and the node
   starts.

If the two fields had really been unrelated, an operator would accept the change instead. The error message gives the
command for that: ``orbit-net state accept``, with an argument that identifies this change.

Admission
---------

A node loads no actor of a type until the type is *admitted*, which means that the node's schema is in the record
``#schema/Type``. That record changes only by compare-and-swap. So if two nodes try to change it concurrently, one
node's write fails. That node reads the record again, and compares its own schema with the one that the other node
wrote.

Further rules
-------------

The check also makes a separate comparison with the most recently deployed class, even if that deployment was a
rollback. Only the most recently deployed class matters for these four questions:

- What was removed?
- What was renamed?
- Do callers that still run the deployed code keep working?
- Can you roll back to the deployed code?

These cases need care:

- If an actor's state cannot be read, each call of that actor fails with an ``InvocationFailed`` that names the field.
  The record stays as it is. The actor works again with code that can read the record, or after a repair.
- If you raise ``schema_version``, you may reuse a removed field's name: the node trusts the upgrade step to drop the
  old values.
- If an actor type has no stored actors, no change of its class keeps a node from starting. But a raised version
  stops another type whose actors hold copies of that state (:mod:`.shared_states`).
- Raising ``schema_version`` does not help with a change to reminders, because an upgrade step converts only the
  state, and not the stored reminders.
- Stored reminders contain arguments, so a change of a method's parameters can break them. A node therefore reads the
  stored reminders, to find out which methods they call. It checks the parameters of only those methods.
- A node does not read all stored reminders if more than about 10,000 actors have reminders. Since any method might then
  have a reminder, the node checks the parameters of every method. It then reports a change only if the change would
  keep the node from starting (the verdict *stops*).

With the verdict *stops*, opening the node normally raises a ``ConfigurationError``. In three cases the check cannot run
while the node opens:

- The store is in the key space or in etcd.
- The store is down when the node starts.
- The class is registered after the node has opened.

In these cases the check runs as soon as it can, and always before any actor of the type runs a method. If it finds a
change with the verdict *stops*, calls of those actors fail with the check's message. An ``OrbitNode`` also shuts down,
and raises the error from ``wait_ready`` and ``run``.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._actors.classes.records.clock_mark import BEYOND
from orbit_net._actors.classes.records.inspection import read_parts
from orbit_net._actors.classes.schema.history import (
    History,
    code_of,
    decode_history,
    errors_in,
    text_of,
)
from orbit_net._actors.classes.schema.pending import PendingChecks
from orbit_net._actors.classes.schema.schemas import digest, schema_of
from orbit_net._actors.classes.schema.shared_states import contained_states, is_raised, unconverted_copies
from orbit_net._actors.classes.schema.upgrade_steps import Gap, review_steps
from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state.listing import list_actors
from orbit_net._actors.state.store import MAX_ID, SCHEMAS, Conflict, Record, Write
from orbit_net._base.aio.gather import gather
from orbit_net.errors import ConfigurationError, OrbitError, StorageError
from orbit_net.model import AddressableReference, NoKey

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.schema.rules import Finding
    from orbit_net._actors.classes.schema.schemas import ActorSchema
    from orbit_net._actors.state.store import Due, StateStore

_log: Final = logging.getLogger("orbit_net.messaging")

_ATTEMPTS: Final = 16
_PAGE: Final = 128
_MAX_PAGES: Final = 80
"""Pages of the reminder index that are read to learn which methods have reminders. Beyond that, any may have."""
_MAX_SHOWN: Final = 20
_CONFIG: Final = "--config FILE"


class Incompatible(ConfigurationError):
    """A class would silently change or hide stored values."""


def _prefix(actor_type: str) -> str:
    return id_of(AddressableReference(actor_type, NoKey()))


def record_of(actor_type: str) -> str:
    """Return the ID of a type's record."""
    return f"{SCHEMAS}{_prefix(actor_type)}"[:MAX_ID]


def how_to_accept(actor_type: str, code: str, option: str = _CONFIG) -> str:
    """Return the command that accepts a change."""
    return f"orbit-net state accept {_prefix(actor_type)}/{code} {option}"


def gap_text(actor_type: str, gap: Gap, option: str = _CONFIG) -> str:
    """Return the message of a gap."""
    return (
        f"{text_of(actor_type, gap.finding)}. Only if no stored value needs that, run this before the nodes start: "
        f"{how_to_accept(actor_type, gap.code, option)}"
    )


def _code_of_damaged(record: Record) -> str:
    return digest(record.data.hex())


def history_in(record: Record | None, actor_type: str) -> History:
    """Return the history in a type's record. Raises :class:`Incompatible` if that is unreadable."""
    try:
        return History() if record is None else decode_history(record.data)
    except ValueError as error:
        assert record is not None
        raise Incompatible(
            f"cannot check {actor_type} against its stored schemas in the record {record.actor}: {error}. "
            f"To discard them, run: {how_to_accept(actor_type, _code_of_damaged(record))}"
        ) from None


async def save(store: StateStore, actor_type: str, record: Record | None, history: History) -> bool:
    """Replace a type's record. Returns False if it has changed since it was read."""
    history, lost = history.fitted()
    version, data = 0 if record is None else record.version, history.encode()
    try:
        if record is None or record.data != data:
            await store.commit([Write(record_of(actor_type), version, 0, data)])
    except Conflict:
        return False
    if lost:
        text = "the schemas of %s exceed their record, so the oldest %d are no longer checked; migrate its actors"
        _log.warning(text, actor_type, lost)
    return True


def _contended(actor_type: str) -> StorageError:
    return StorageError(f"failed to update the stored schemas of {actor_type}: other nodes keep changing them")


async def approve(store: StateStore, actor_type: str, code: str) -> bool:
    """Accept the change with this code. Returns False if the store has no schemas of the type."""
    for _ in range(_ATTEMPTS):
        if (record := await store.load(record_of(actor_type))) is None:
            return False
        is_damaged = code == _code_of_damaged(record)
        history = History() if is_damaged else history_in(record, actor_type).approving(code)
        if await save(store, actor_type, record, history):
            return True
    raise _contended(actor_type)


async def has_actors(store: StateStore, actor_type: str) -> bool:
    """Return whether any actor of a type has state or reminders."""
    found, after = await list_actors(store, actor_type, "", "", 2)
    while after and not found:
        found, after = await list_actors(store, actor_type, "", after, _PAGE)
    return bool(found)


async def reminder_methods(store: StateStore, actor_type: str) -> set[str] | None:
    """Return the methods that the stored reminders of a type call, or None if there are too many to read."""
    methods, prefix = set[str](), _prefix(actor_type)
    after: Due | None = None

    async def read(actor: str) -> None:
        methods.update(one.method for one in (await read_parts(store, await store.load(actor))).reminders.values())

    for _ in range(_MAX_PAGES):
        page = await store.due(BEYOND - 1, after=after, limit=_PAGE)
        if actors := [(one.actor,) for one in page if one.actor.partition("/")[0] == prefix]:
            await gather(read, actors)
        if len(page) < _PAGE:
            return methods
        after = page[-1]
    return None


class Review(NamedTuple):
    """The result of a check.

    Attributes:
        record: The type's record, as it was read.
        history: The history to which the schema may be added, unless there are errors.
        findings: The errors and warnings that concern stored values.
    """

    record: Record | None
    history: History
    findings: list[Finding]

    def for_reminders(self, schema: ActorSchema, methods: Collection[str] | None) -> Review:
        """Return the review for a store whose reminders call only ``methods``; None stands for any."""
        if methods is None:
            return self._replace(findings=[one for one in self.findings if not one.method or errors_in([one])])
        # From now on, reminders of these methods are stored in the new schema.
        unused = [one for one in self.findings if one.method and one.method not in methods]
        return Review(
            self.record, self.history.accepting(schema, unused), [one for one in self.findings if one not in unused]
        )

    def after_approval(self, schema: ActorSchema) -> Review:
        """Return the review without its errors, if an operator has accepted exactly those."""
        errors = errors_in(self.findings)
        if not errors or code_of(errors) not in self.history.approved:
            return self
        warnings = [one for one in self.findings if one not in errors]
        return Review(self.record, self.history.accepting(schema, errors), warnings)

    def errors(self, actor_type: str, option: str = _CONFIG, reminders: Collection[str] | None = None) -> list[str]:
        """Return the messages of its errors, and the command that accepts them with ``option``."""
        errors = errors_in(self.findings)
        lines = [text_of(actor_type, one, reminders) for one in errors[:_MAX_SHOWN]]
        if len(errors) > _MAX_SHOWN:
            lines.append(f"{actor_type} has {len(errors) - _MAX_SHOWN} more such changes")
        if errors:
            lines.append(f"If this is intended, run: {how_to_accept(actor_type, code_of(errors), option)}")
        return lines

    def warnings(self, actor_type: str) -> list[str]:
        """Return the messages of its warnings."""
        errors = errors_in(self.findings)
        return [text_of(actor_type, one) for one in self.findings if one not in errors]


async def _copies(store: StateStore, history: History, version: int, contained: Mapping[str, int]) -> list[Finding]:
    """Return :func:`unconverted_copies` for a type of this store."""
    raised = [
        name
        for name, current in contained.items()
        if is_raised(history_in(await store.load(record_of(name)), name), current)
    ]
    return unconverted_copies(history, version, contained, raised)


async def review(store: StateStore, actor_type: str, schema: ActorSchema, contained: Mapping[str, int]) -> Review:
    """Compare a schema with those of the store, and write nothing. Raises the errors of :func:`history_in`.

    ``contained`` has the version of each other class's state that is a part of this one.
    """
    record = await store.load(record_of(actor_type))
    history = history_in(record, actor_type)
    findings = history.findings(schema) + await _copies(store, history, schema["version"], contained)
    if findings and not await has_actors(store, actor_type):
        history, findings = history.without_conflicts(schema), []
    found = Review(record, history, findings)
    if any(one.method for one in findings):
        found = found.for_reminders(schema, await reminder_methods(store, actor_type))
    return found.after_approval(schema)


class SchemaGuard:
    """The schemas of one node's classes."""

    def __init__(self, option: str = _CONFIG) -> None:
        """``option`` tells the command that accepts a change where the store is."""
        self._option = option
        self.schemas: dict[str, ActorSchema] = {}
        self.definitions: dict[str, ActorDefinition] = {}
        self.digests: dict[str, str] = {}
        self.pending = PendingChecks()
        """The types that are not admitted yet, or whose record must be read again before their next activation."""
        self.written: set[str] = set()
        """The types whose actors were saved since their record was read."""
        self.earlier: dict[str, int] = {}
        """For each admitted type, the number of other forms in which its state may be stored."""
        self._versions: dict[str, int] = {}
        self._explained: dict[str, set[str]] = {}
        """For each type, the unknown fields that were found in its actors before its record was last read."""

    def add(self, actor_type: str, definition: ActorDefinition) -> None:
        """Register a class with state."""
        self.schemas[actor_type] = schema_of(definition)
        self.digests[actor_type] = digest(self.schemas[actor_type])
        self.definitions[actor_type] = definition
        self.earlier.pop(actor_type, None)
        self.pending.add(actor_type)

    def invalidate(self) -> None:
        """Record that the store may have been replaced or restored."""
        self._versions.clear()
        self._explained.clear()
        self.pending.update(self.schemas)

    async def check(self, store: StateStore) -> None:
        """Compare all pending types, and write nothing. Raises :class:`Incompatible`, and the errors of the store."""
        errors: list[str] = []
        for name in sorted(self.pending - self.earlier.keys()):
            found = await review(store, name, self.schemas[name], contained_states(name, self.definitions))
            errors += found.errors(name, self._option)
        if errors:
            raise _incompatible(errors)

    async def admit_all(self, store: StateStore) -> None:
        """Admit the pending types, or none if one is incompatible. A failure of the store leaves them pending."""
        try:
            if len(self.pending) > 1:
                await self.check(store)
            for name in sorted(self.pending):
                await self.admit(store, name)
        except Incompatible:
            raise
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            _log.debug("failed to check the stored schemas, retrying before the first turn: %s", cause_of(error))

    async def admit(self, store: StateStore, name: str) -> None:
        """Admit a type. Raises :class:`Incompatible`, and the errors of the store."""
        await self.pending.settle(name, lambda: (self._follow if name in self.earlier else self._record)(store, name))

    async def _record(self, store: StateStore, name: str) -> None:
        schema = self.schemas[name]
        contained = contained_states(name, self.definitions)
        for _ in range(_ATTEMPTS):
            found = await review(store, name, schema, contained)
            if errors := found.errors(name, self._option):
                raise _incompatible(errors)
            history, gaps = review_steps(found.history, schema)
            history = history.starting(schema).containing(schema["version"], contained)
            if await save(store, name, found.record, history):
                for warning in found.warnings(name):
                    _log.warning("a class differs from its stored state: %s", warning)
                self._adopt(name, history, gaps)
                return
        raise _contended(name)

    def _adopt(self, name: str, history: History, gaps: list[Gap]) -> None:
        self.definitions[name].gaps = [one.check(gap_text(name, one, self._option)) for one in gaps]
        self.definitions[name].newer_fields = history.newer_fields(self.schemas[name])
        self.earlier[name] = history.earlier(self.schemas[name])

    def follow(self, name: str, record: Record | None) -> None:
        """Take over what a type's record, which the caller has read, says about other schemas."""
        with suppress(Incompatible):
            self._adopt(name, *review_steps(history_in(record, name), self.schemas[name]))

    async def explain(self, store: StateStore, name: str, unknown: frozenset[str]) -> None:
        """Read a type's record again if an actor has unknown fields that are new here. Raises the store's errors.

        A node records its schema before it saves an actor. So the record then shows whether newer code has added them.
        """
        explained = self._explained.setdefault(name, set())
        if name in self.earlier and not unknown <= explained:
            await self._follow(store, name)
            explained |= unknown

    async def refresh(self, store: StateStore, *, only_written: bool = False) -> None:
        """Read the records of the admitted types again, unless the store fails."""
        for name in sorted((self.written if only_written else set(self.schemas)) - self.pending):
            self.written.discard(name)
            try:
                await self._follow(store, name)
            except StorageError:
                self.written.add(name)

    async def _follow(self, store: StateStore, name: str) -> None:
        """Follow a type's record, and record its schema again if that was dropped although this node may write it.

        That happens if the store is replaced, or if a conflicting class starts while the type has no actors.
        """
        schema, record = self.schemas[name], await store.load(record_of(name))
        if record is None or record.version != self._versions.get(name):
            with suppress(Incompatible):
                history, gaps = review_steps(history_in(record, name), schema)
                self._adopt(name, history, gaps)
                if record is not None and history.has(schema):
                    self._versions[name] = record.version
                elif History().starting(schema).fitted()[0].entries and await has_actors(store, name):
                    await save(store, name, record, history.starting(schema))


def _incompatible(errors: list[str]) -> Incompatible:
    return Incompatible(
        ". ".join(["the classes would silently change or hide stored values; nothing was written", *errors])
    )


def cause_of(error: Exception) -> str:
    """Return the message of this library's errors, but only the type of others, whose text may be confidential."""
    return str(error) if isinstance(error, OrbitError) else type(error).__name__
