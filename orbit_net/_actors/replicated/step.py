"""One call or reminder of an actor on the leader, with all the calls that it makes. No I/O of its own."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, TypeAlias

import anyio

from orbit_net._actors.classes.actor import attach
from orbit_net._actors.classes.argument_versions import version_conflict
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.header import NO_HEADER, Header
from orbit_net._actors.classes.results import result_text
from orbit_net._actors.classes.turn import Turn, tagged
from orbit_net._actors.replicated.documents import NewerSchema
from orbit_net._actors.replicated.driving import in_context
from orbit_net._actors.replicated.protocol import Lack
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.turn import GroupTurn
from orbit_net._actors.state.ids import former_id, id_of, stored_under_former_id
from orbit_net._actors.state.store import MAX_STATE
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._transports.streams.chain import calling, comes_back
from orbit_net._transports.streams.failure import exception_for, failure_of, is_declared, refusal
from orbit_net._transports.streams.reply_to import ABORTED
from orbit_net.errors import ConfigurationError, InvocationFailed
from orbit_net.model import InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from contextvars import Context
    from uuid import UUID

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.classes.records.reminders import Reminder
    from orbit_net._actors.classes.schema.guard import SchemaGuard
    from orbit_net._actors.replicated.documents import Documents
    from orbit_net._actors.replicated.due import DueReminder
    from orbit_net._actors.replicated.holds import Holds
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.replication import Read
    from orbit_net.model import AddressableReference, Invocation, Key

_log: Final = logging.getLogger("orbit_net.messaging")

_Arguments: TypeAlias = "tuple[Sequence[Any], Mapping[str, Any]]"

_WITH_TAGS: Final = NO_HEADER.from_proxy("null")


class Engine(Protocol):
    """The parts of a node that a step uses."""

    classes: Mapping[str, ActorClass]
    documents: Documents
    holds: Holds
    schemas: SchemaGuard
    clock: Callable[[], float]
    """Returns the seconds since the epoch."""

    def new_context(self) -> Context:
        """Return the context variables for one turn: a copy of those with which the node was opened."""

    def proxy(
        self, actor_class: type, key: Key | str | int | UUID | None, timeout: Timeout, idempotency_key: str | None
    ) -> Any:
        """Return a proxy of an actor."""


class _Instance:
    """The owner of one turn's instance."""

    __slots__ = ("clock", "definition", "proxy", "reference")

    def __init__(
        self, engine: Engine, clock: Callable[[], float], actor_class: ActorClass, reference: AddressableReference
    ) -> None:
        self.reference = reference
        self.definition = actor_class.definition
        self.clock = clock
        self.proxy = engine.proxy


@dataclass(slots=True)
class _Change:
    """The stored document of a changed actor, and its new one."""

    before: Document
    after: Document
    actor_class: ActorClass


class Step:
    """Runs turns on top of the rows that ``read`` returns. None of them may wait.

    Args:
        engine: The classes.
        read: Returns the rows.
        clock: Returns the time of its turns, if not the engine's.
        logs_errors: Whether it logs a method's unexpected exception.

    Attributes:
        changes: The number of turns that have changed a document.
        lack: Set if the outcome means nothing, because this leader cannot run the call.
        held: The row of a held actor that it has reached. The outcome then means nothing either.
    """

    __slots__ = (
        "_clock",
        "_documents",
        "_engine",
        "_failure",
        "_is_transaction",
        "_logs_errors",
        "_read",
        "_turns",
        "changes",
        "held",
        "lack",
    )

    may_wait: ClassVar[bool] = False

    def __init__(
        self, engine: Engine, read: Read, *, clock: Callable[[], float] | None = None, logs_errors: bool = True
    ) -> None:
        self._engine = engine
        self._read = read
        self._turns: list[GroupTurn] = []
        self._is_transaction = False
        self._failure = ""
        self._documents: dict[str, _Change] = {}
        self._clock = clock or engine.clock
        self._logs_errors = logs_errors
        self.changes = 0
        self.lack: Lack | None = None
        self.held: str | None = None

    @property
    def is_void(self) -> bool:
        """Whether its result means nothing, and it must be discarded."""
        return self.lack is not None or self.held is not None

    def is_of(self, engine: object) -> bool:
        """Return whether it runs in this engine, and not in that of another node in the process."""
        return engine is self._engine

    def change(self, row: str, before: Document, after: Document, actor_class: ActorClass) -> None:
        """Replace an actor's document, which :meth:`load` has returned as ``before``."""
        if row in self._documents:  # the reminder index still matches the first one
            before = self._documents[row].before
        self._documents[row] = _Change(before, after, actor_class)
        self.changes += 1

    def writes(self) -> dict[str, str | None]:
        """Return the changed rows. Raises :class:`Mismatch` for a state that is too large."""
        writes: dict[str, str | None] = {}
        for row, change in self._documents.items():
            actor_class = change.actor_class
            writes |= self._engine.documents.writes(
                row, change.before, change.after, actor_class.definition, self._read
            )
            text = writes[row]
            if text and 4 * len(text) > MAX_STATE:  # a character has at most four bytes, so most need no encoding
                _check_size(text)
            self._engine.schemas.written.add(actor_class.name)
        return writes

    def end(self) -> None:
        """End the turns that still run. The rest of their methods, and their tasks, can then reach no actor."""
        for turn in self._turns:
            turn.end()

    async def call(self, caller: GroupTurn, invocation: Invocation, tags: str) -> str:
        """Return the result of a call that a turn makes. Raises as a call of another node's actor would."""
        reference = invocation.reference
        if caller.over:
            text = (
                f"cannot call {reference}: the turn of {caller.reference} is over. In a Raft group, a method awaits "
                "other actors one at a time, and starts no task"
            )
            _log.error("%s", text)  # no caller gets the error of a task
            raise ConfigurationError(text)
        if not self._is_transaction:
            _check_may_begin(caller, reference)
            self._is_transaction = True
        result = await in_context(self._engine.new_context(), self.run(invocation, tags))
        if isinstance(result, str):
            return result
        error = exception_for(invocation, result)
        # The caller may catch the error, but its transaction has lost a part.
        self._failure = self._failure or f"the transaction was aborted: the call of {reference} failed: {error}"
        raise error

    async def run(self, invocation: Invocation, tags: str) -> str | InvocationFailure:
        """Run a turn, and return its result as JSON or its failure."""
        reference = invocation.reference
        name = invocation.method
        actor_class = self._engine.classes.get(reference.addressable_type)
        if actor_class is None or name not in actor_class.public_methods:
            self.lack = self.lack or Lack(reference.addressable_type, name)
            return refusal("the leader lacks the method")
        is_reentrant = name in actor_class.reentrant
        row = RECORD + id_of(reference)
        for waiting in self._turns:
            if waiting.row == row and not is_reentrant:
                return refusal(comes_back(reference))
        former = former_id(reference)
        if former is not None and self._read(RECORD + former) is not None:
            return refusal(stored_under_former_id(former))
        before = self.load(row, actor_class, reference, name, is_reentrant=is_reentrant)
        if isinstance(before, InvocationFailure):
            return before
        owner = _Instance(self._engine, self._clock, actor_class, reference)
        turn = GroupTurn(owner, before, self, row, is_reentrant=is_reentrant)
        arguments = partial(_arguments, actor_class, invocation, tags)
        header = _WITH_TAGS if tags else NO_HEADER
        result, after = await self._turn(turn, actor_class, name, arguments, header)
        if isinstance(result, str) and (after.state is not before.state or after.reminders != before.reminders):
            if is_reentrant:
                return refusal(f"nothing was saved: {name} is @reentrant, so it must not change state or reminders")
            self.change(row, before, after, actor_class)
        return result

    async def fire(
        self, actor_class: ActorClass, reference: AddressableReference, stored: Document, due: DueReminder
    ) -> InvocationFailure | None:
        """Run a reminder of the ``stored`` document. Its removal, or its next time, is saved with its changes."""
        row = RECORD + id_of(reference)
        turn = GroupTurn(_Instance(self._engine, self._clock, actor_class, reference), due.fired(), self, row)
        turn.reminder = due.name, due.reminder
        arguments = partial(_reminder_arguments, due.reminder)
        result, after = await self._turn(turn, actor_class, due.reminder.method, arguments, NO_HEADER)
        if not isinstance(result, str):
            return result
        self.change(row, stored, after, actor_class)
        return None

    def load(
        self,
        row: str,
        actor_class: ActorClass,
        reference: AddressableReference,
        method: str,
        *,
        is_reentrant: bool = False,
    ) -> Document | InvocationFailure:
        """Return an actor's document, with this step's changes unless it is for a re-entrant method."""
        if not is_reentrant:
            if row in self._documents:
                return self._documents[row].after
            if row in self._engine.holds.rows and not self.may_wait:  # a step that may wait is the holder's own
                self._engine.holds.rows[row].has_turned_away = True
                self.held = self.held or row
                return refusal("its reminder is running")
        try:
            return self._engine.documents.read(row, self._read(row), actor_class.definition)
        except NewerSchema as newer:
            self.lack = self.lack or Lack(reference.addressable_type, method, newer.version)
            return refusal("the leader's class is too old")
        except Mismatch as error:
            return refusal(f"cannot load the stored state of {reference}: {error}")
        except Exception as error:  # noqa: BLE001 - from an upgrade step, or the code of the state's classes
            _log.error("failed to load the stored state of %s", reference, exc_info=True)
            return failure_of(f"loading the stored state of {reference}", error)

    async def _turn(
        self,
        turn: GroupTurn,
        actor_class: ActorClass,
        name: str,
        arguments: Callable[[Turn], _Arguments],
        header: Header,
    ) -> tuple[str | InvocationFailure, Document]:
        """Run a method in the current context, which must be a new one. Return its outcome and the new document."""
        reference = turn.reference
        document = turn.document
        has_returned = False
        calling.set(turn)
        self._turns.append(turn)
        try:
            placed, named = arguments(turn)
            actor = actor_class.make(reference)
            attach(actor, turn.owner)
            attributes = vars(actor)
            made = tuple(attributes)
            value = await getattr(actor, name)(*placed, **named)
            has_returned = True
            if len(attributes) != len(made):  # hot path: most methods add no attribute
                turn.check_attributes(actor, made)
            definition = actor_class.definition
            result = result_text(definition, definition.method(name), value, header, turn.unknown)
            document = turn.finish(None, may_save=name not in actor_class.reentrant)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # also SystemExit, which would stop each leader in turn
            if self.may_wait and _is_cancellation(error):
                raise
            if turn.broken_rule:
                return refusal(turn.broken_rule), document
            # An abandoned turn and a void step fail for a cause that is reported elsewhere.
            if self._logs_errors and not (is_declared(error) or turn.over or self.is_void):
                cause = error.raised if isinstance(error, Mismatch) else None
                _log.error("actor method %s.%s failed", reference, name, exc_info=cause or error)
            if has_returned and isinstance(error, Mismatch):
                return refusal(f"nothing was saved, because {name} left an invalid {error}"), document
            return failure_of("the invocation", error), document
        finally:
            self._turns.pop()
            turn.end()
        if turn.broken_rule:
            return refusal(turn.broken_rule), document
        reason = turn.aborted or self._failure
        if reason:
            return refusal(reason, ABORTED), document
        return result, document


def _check_size(text: str) -> None:
    size = len(text.encode())
    if size > MAX_STATE:
        raise Mismatch(f"the state and reminders take {size} bytes; the limit is {MAX_STATE}")


def _check_may_begin(caller: GroupTurn, callee: AddressableReference) -> None:
    """Refuse the first call of another actor in a step, unless it begins a transaction."""
    if caller.is_reentrant:
        raise caller.refuse(
            f"cannot call {callee}: in a Raft group that needs a transaction, which a @reentrant method cannot start"
        )
    if not caller.is_atomic:
        raise caller.refuse(
            f"cannot call {callee} outside a transaction: in a Raft group, mark the calling method as "
            "@transactional. Or run the class on an OrbitNode"
        )


def _is_cancellation(error: BaseException) -> bool:
    """Return whether an error is that of a cancelled scope. Any other fails the turn, even in such a scope."""
    return isinstance(error, anyio.get_cancelled_exc_class()) and anyio.current_effective_deadline() == -inf


def _reminder_arguments(reminder: Reminder, turn: Turn) -> _Arguments:
    """Return a reminder's arguments. Raises :class:`InvocationFailed`, or an error of their classes."""
    try:
        method = turn.owner.definition.method(reminder.method)
        method.parameters.check(reminder.arguments, {})
        given = read_json(write_json(reminder.arguments))  # a copy, which the method may change
        return turn.decoded(method, *tagged(given, {}, write_json(reminder.tags)), is_tagged=True)
    except (ValueError, TypeError) as error:
        raise InvocationFailed(f"it does not fit the class: {error}") from None


def _arguments(actor_class: ActorClass, invocation: Invocation, tags: str, turn: Turn) -> _Arguments:
    """Return a call's arguments. Raises :class:`InvocationFailed`, or an error of their classes."""
    method = actor_class.definition.method(invocation.method)
    try:
        placed, named = actor_class.bind(invocation)
        if not tags:
            return method.decode(placed, named)
        arguments = tagged(placed, named, tags)
        conflict = version_conflict(actor_class.definition.actor_class, method, tags)
        if conflict:
            raise InvocationFailed(conflict)
        return turn.decoded(method, *arguments, is_tagged=True)
    except Mismatch as error:
        raise InvocationFailed(f"invalid argument {error}") from None
