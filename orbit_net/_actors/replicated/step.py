"""One call or reminder of an actor on the leader, with all the calls that it makes. No I/O of its own."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, TypeAlias

import anyio

from orbit_net._actors.classes.actor import attach
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.header import FROM_PROXY, NO_HEADER
from orbit_net._actors.classes.results import passed_result, result_text
from orbit_net._actors.replicated.arguments import decoded_arguments
from orbit_net._actors.replicated.documents import NewerSchema
from orbit_net._actors.replicated.driving import in_context
from orbit_net._actors.replicated.due import DueReminder
from orbit_net._actors.replicated.protocol import Lack
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.turn import GroupTurn
from orbit_net._actors.state.ids import former_id, id_of, stored_under_former_id
from orbit_net._actors.state.store import MAX_STATE
from orbit_net._transports.streams.chain import calling, comes_back
from orbit_net._transports.streams.failure import exception_for, failure_of, is_declared, refusal
from orbit_net._transports.streams.reply_to import ABORTED
from orbit_net.errors import ConfigurationError
from orbit_net.model import Invocation, InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping
    from contextvars import Context
    from uuid import UUID

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.classes.results import Passed
    from orbit_net._actors.classes.schema.guard import SchemaGuard
    from orbit_net._actors.replicated.arguments import Arguments
    from orbit_net._actors.replicated.documents import Documents
    from orbit_net._actors.replicated.holds import Holds
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.replication import Read
    from orbit_net.model import AddressableReference, Key

_log: Final = logging.getLogger("orbit_net.messaging")

Result: TypeAlias = "str | Passed | InvocationFailure"
"""The end of a turn. Its result is JSON text if its arguments were."""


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
        "_failure",
        "_is_transaction",
        "_logs_errors",
        "_read",
        "_turns",
        "changes",
        "engine",
        "held",
        "lack",
    )

    may_wait: ClassVar[bool] = False

    def __init__(
        self, engine: Engine, read: Read, *, clock: Callable[[], float] | None = None, logs_errors: bool = True
    ) -> None:
        self.engine = engine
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

    def runs_class(self, definition: ActorDefinition) -> bool:
        """Return whether the class that it runs under that name is this one, and not another version."""
        found = self.engine.classes.get(definition.name)
        return found is not None and found.definition.actor_class is definition.actor_class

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
            writes |= self.engine.documents.writes(row, change.before, change.after, actor_class.definition, self._read)
            text = writes[row]
            if text and 4 * len(text) > MAX_STATE:  # a character has at most four bytes, so most need no encoding
                _check_size(text)
            self.engine.schemas.written.add(actor_class.name)
        return writes

    def end(self) -> None:
        """End the turns that still run. The rest of their methods, and their tasks, can then reach no actor."""
        for turn in self._turns:
            turn.end()

    async def call(
        self, caller: GroupTurn, reference: AddressableReference, name: str, arguments: Arguments, tags: str
    ) -> str | Passed:
        """Return the result of a call that a turn makes. Raises as a call of another node's actor would."""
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
        result: Result
        former = former_id(reference)  # only a key that has not left this process can have one
        if former is not None and self._read(RECORD + former) is not None:
            result = refusal(stored_under_former_id(former))
        else:
            result = await in_context(self.engine.new_context(), self.run(reference, name, arguments, tags))
        if not isinstance(result, InvocationFailure):
            return result
        error = exception_for(Invocation(reference, name), result)
        # The caller may catch the error, but its transaction has lost a part.
        self._failure = self._failure or f"the transaction was aborted: the call of {reference} failed: {error}"
        raise error

    def run(
        self, reference: AddressableReference, name: str, arguments: Arguments, tags: str
    ) -> Coroutine[Any, Any, Result]:
        """Return the turn of a call, to be run in a new context."""
        actor_class = self.engine.classes.get(reference.addressable_type)
        if actor_class is None or name not in actor_class.public_methods:
            self.lack = self.lack or Lack(reference.addressable_type, name)
            return _failing(refusal("the leader lacks the method"))
        return self._turn(actor_class, reference, name, arguments, tags)

    def fire(
        self, actor_class: ActorClass, reference: AddressableReference, stored: Document, due: DueReminder
    ) -> Coroutine[Any, Any, Result]:
        """Return the turn of a reminder of ``stored``. Its removal, or its next time, is saved with its changes."""
        return self._turn(actor_class, reference, due.reminder.method, due, "", stored)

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
            if row in self.engine.holds.rows and not self.may_wait:  # a step that may wait is the holder's own
                self.engine.holds.rows[row].has_turned_away = True
                self.held = self.held or row
                return refusal("its reminder is running")
        try:
            return self.engine.documents.read(row, self._read(row), actor_class.definition)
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
        actor_class: ActorClass,
        reference: AddressableReference,
        name: str,
        arguments: Arguments | DueReminder,
        tags: str,
        stored: Document | None = None,
    ) -> Result:
        """Run a method in the current context, which must be a new one. A reminder has its ``stored`` document."""
        row = RECORD + id_of(reference)
        is_reentrant = name in actor_class.reentrant
        owner = _Instance(self.engine, self._clock, actor_class, reference)
        if stored is None:
            for waiting in self._turns:
                if waiting.row == row and not is_reentrant:
                    return refusal(comes_back(reference))
            before = self.load(row, actor_class, reference, name, is_reentrant=is_reentrant)
            if isinstance(before, InvocationFailure):
                return before
            turn = GroupTurn(owner, before, self, row, is_reentrant)
        else:
            assert isinstance(arguments, DueReminder)
            before = stored
            turn = GroupTurn(owner, arguments.fired(), self, row, False)
            turn.reminder = arguments.name, arguments.reminder
        has_returned = False
        calling.set(turn)
        self._turns.append(turn)
        try:
            placed, named = decoded_arguments(actor_class, name, arguments, tags, turn)
            actor = actor_class.make(reference)
            attach(actor, owner)
            attributes = vars(actor)
            made = tuple(attributes)
            value = await getattr(actor, name)(*placed, **named)
            has_returned = True
            if len(attributes) != len(made):  # hot path: most methods add no attribute
                turn.check_attributes(actor, made)
            definition = actor_class.definition
            result: str | Passed
            if isinstance(arguments, (list, dict)):
                result = passed_result(definition, definition.method(name), value, turn.unknown)
            else:
                header = FROM_PROXY if tags else NO_HEADER
                result = result_text(definition, definition.method(name), value, header, turn.unknown)
            after = turn.finish(None, may_save=not is_reentrant)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # also SystemExit, which would stop each leader in turn
            if self.may_wait and _is_cancellation(error):
                raise
            return self._failure_of(turn, name, error, has_returned=has_returned)
        finally:
            self._turns.pop()
            turn.end()
        if turn.broken_rule:
            return refusal(turn.broken_rule)
        if turn.aborted or self._failure:
            return refusal(turn.aborted or self._failure, ABORTED)
        if after is before:  # hot path
            return result
        if stored is not None or after.state is not before.state or after.reminders != before.reminders:
            if turn.is_reentrant:
                return refusal(f"nothing was saved: {name} is @reentrant, so it must not change state or reminders")
            self.change(row, before, after, actor_class)
        return result

    def _failure_of(self, turn: GroupTurn, name: str, error: BaseException, *, has_returned: bool) -> InvocationFailure:
        """Return the failure of a turn that has raised, perhaps after its method ``has_returned``."""
        if turn.broken_rule:
            return refusal(turn.broken_rule)
        # An abandoned turn and a void step fail for a cause that is reported elsewhere.
        if self._logs_errors and not (is_declared(error) or turn.over or self.is_void):
            cause = error.raised if isinstance(error, Mismatch) else None
            _log.error("actor method %s.%s failed", turn.reference, name, exc_info=cause or error)
        if has_returned and isinstance(error, Mismatch):
            return refusal(f"nothing was saved, because {name} left an invalid {error}")
        return failure_of("the invocation", error)


async def _failing(failure: InvocationFailure) -> InvocationFailure:
    return failure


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
