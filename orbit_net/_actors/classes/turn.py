"""One turn of an ``Actor`` on either kind of node: its state object and reminders, before they are saved. No I/O."""

from __future__ import annotations

from abc import abstractmethod
from contextlib import suppress
from inspect import CORO_CREATED, getcoroutinestate
from math import ceil
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._actors.classes.encoding.conversion import Mismatch, visiting
from orbit_net._actors.classes.encoding.parts import attribute_within
from orbit_net._actors.classes.encoding.state import WorkingState, stored_json
from orbit_net._actors.classes.encoding.tags import tags_of, with_tags
from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
from orbit_net._actors.classes.records.document import Document
from orbit_net._actors.classes.records.reminders import Reminder
from orbit_net._base.strict_json import read_json
from orbit_net._transports.streams.chain import WaitChain
from orbit_net._transports.streams.failure import failure_of
from orbit_net.errors import ConfigurationError, InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterable, Mapping, Sequence
    from contextlib import AbstractContextManager
    from uuid import UUID

    from orbit_net._actors.classes.definition import ActorDefinition, MethodDefinition
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.directory.incarnation import ActorClaim
    from orbit_net._transports.streams.chain import WaitingTurn
    from orbit_net.model import AddressableReference, Key

MAX_MILLISECONDS: Final = 1 << 60
EARLIEST: Final = 1_000
"""The first due time that the stores' indexes can hold."""


class Owner(Protocol):
    """The part of a node that runs one instance of an ``Actor``."""

    reference: AddressableReference
    definition: ActorDefinition

    def clock(self) -> float:
        """Return the seconds since the epoch."""

    def proxy(
        self, actor_class: type, key: Key | str | int | UUID | None, timeout: Timeout, idempotency_key: str | None
    ) -> Any:
        """Return a proxy of another actor."""


def tagged(placed: Sequence[Any], named: Mapping[str, Any], tags: str) -> tuple[Sequence[Any], Mapping[str, Any]]:
    """Return the JSON values of a call's arguments with the ``tags`` of its header. Raises :class:`Mismatch`."""
    if not tags:
        return placed, named
    try:
        tree = read_json(tags)
    except ValueError:
        raise Mismatch("tags in the header") from None
    return (placed, with_tags(named, tree)) if named else (with_tags(list(placed), tree), named)


def scheduled_arguments(
    method: MethodDefinition, arguments: Sequence[Any], unknown: UnknownFields | None, *, is_saved: bool
) -> tuple[str, Any]:
    """Return the JSON of the arguments of a timer or reminder, and their tags. Raises :class:`ConfigurationError`.

    Saved arguments keep their types if all of them can. Otherwise they are converted like those of a call.
    """

    def encode(definition: MethodDefinition, *, tuples: bool) -> tuple[str, Any]:
        placed, _ = visiting(unknown, definition.encode, arguments, {})
        return stored_json(placed), read_json(stored_json(tags_of(placed, tuples=tuples)))

    try:
        method.parameters.check(arguments, {})
        if is_saved:
            with suppress(Mismatch):
                return encode(method.exact, tuples=True)
        return encode(method.sent, tuples=False)
    except (TypeError, Mismatch) as error:
        raise ConfigurationError(f"invalid arguments for {method.name}: {error}") from None


def _milliseconds(seconds: float) -> int:
    return min(ceil(seconds * 1_000), MAX_MILLISECONDS)


def abort_reason(error: BaseException) -> str:
    """Return why a transaction aborts whose transactional method has raised."""
    return f"the transaction was aborted: {failure_of('its transactional method', error).description}"


class Turn(WaitChain):
    """A turn works on its own state object, so dropping it undoes its changes.

    It is no ``ABC``, whose ``isinstance`` would slow down each use of an actor's state.

    Attributes:
        document: With the turn's changes, except those to the state object.
        aborted: Why the turn must not be saved, if a transactional method has failed after a change.
        reminder: The name and the stored form of the reminder that the turn runs, or None.
    """

    __slots__ = ("_expected", "_state", "aborted", "document", "owner", "reminder", "unknown")

    def __init__(
        self, owner: Owner, document: Document, asked: Iterable[WaitingTurn] = (), claim: ActorClaim | None = None
    ) -> None:
        super().__init__(owner.reference, asked, claim)
        self.owner = owner
        self.document = document
        self.unknown: UnknownFields | None = None
        self.aborted = ""
        self.reminder: tuple[str, Reminder] | None = None
        self._state: WorkingState | None = None
        self._expected: dict[Coroutine[Any, Any, Any], object] = {}

    @property
    @abstractmethod
    def must_await_calls(self) -> bool:
        """Whether a call that is created now, and has not started by the end of the turn, is an error."""

    def expect_start(self, call: Coroutine[Any, Any, Any], method: object) -> None:
        """Record the coroutine that the turn has created by calling a proxy's ``method``, whose text names it."""
        if self.must_await_calls and not self.over:
            self._expected[call] = method

    def note_invalid_call(self, callee: object, error: Exception) -> None:
        """Abort a transaction, as after any other failed call. It would otherwise save only the caller's changes."""
        if self.must_await_calls and not self.over:
            self.aborted = self.aborted or f"the transaction was aborted: the call of {callee} is invalid: {error}"

    def _check_calls_started(self) -> None:
        """Raise :class:`InvocationFailed` for a missing ``await``, which would save only a part of the changes."""
        expected = self._expected
        self._expected = {}
        unstarted = [call for call in expected if getcoroutinestate(call) == CORO_CREATED]
        for call in unstarted:
            call.close()  # or a task could still make the call of a turn that has failed
        if unstarted:
            raise InvocationFailed(f"nothing was saved: the call of {expected[unstarted[0]]} was never awaited")

    @abstractmethod
    def atomically(self, name: str) -> AbstractContextManager[None]:
        """Run the transactional method ``name``."""

    @abstractmethod
    def set_timer(self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None) -> None:
        """Start a timer once the turn is saved."""

    @abstractmethod
    def cancel_timer(self, name: str) -> None:
        """Cancel a timer once the turn is saved."""

    @abstractmethod
    def deactivate(self) -> None:
        """Discard the instance once the turn is saved."""

    def _now(self) -> int:
        return int(self.owner.clock() * 1_000)

    def end(self) -> None:
        """Mark the turn as finished."""
        self.over, self.asked = True, ()
        if self._state is not None:
            self._state.close()

    def abort(self, name: str, error: BaseException) -> None:
        """Record that the transactional method ``name`` has raised after a change."""
        caught = f"the error was caught, but {name} had already made changes"
        self.aborted = self.aborted or f"{abort_reason(error)}; {caught}"

    def changes(self) -> object:
        """Return a value that stays equal as long as the turn changes neither its state nor its reminders."""
        try:
            state = None if self._state is None else self._state.changed(may_save=False)
        except Exception:  # noqa: BLE001 - state may be invalid in the middle of a turn, and then counts as changed
            return object()
        return state, self.document.state, self.document.reminders

    def decoded(
        self, method: MethodDefinition, placed: Sequence[Any], named: Mapping[str, Any], *, is_tagged: bool
    ) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """Convert the JSON values of a call's arguments. Raises :class:`Mismatch`.

        With tags, another version of the class has encoded them, so an unknown field is no misspelling but is kept.
        """
        try:
            return method.decode(placed, named)
        except Mismatch:
            if not is_tagged:
                raise
            return visiting(self.keep_unknown(), method.decode, placed, named)

    def keep_unknown(self) -> UnknownFields:
        """Return the turn's unknown fields, to add those of an argument or a result."""
        if self.unknown is None:
            self.unknown = UnknownFields()
            if self._state is not None:
                self._state.unknown = self.unknown
        return self.unknown

    @property
    def state(self) -> Any:
        """The state object, which is decoded on first use."""
        return (self._state or self._read_state()).value

    @state.setter
    def state(self, value: Any) -> None:
        state = self._state or self._read_state()
        state.value, state.replaced = value, True

    def _read_state(self) -> WorkingState:
        self._require_state()
        definition = self.owner.definition
        state = self._state = WorkingState(definition.state, self.document.state, self.unknown, definition.newer_fields)
        self.unknown = state.unknown
        return state

    def _require_state(self) -> None:
        if not self.owner.definition.stateful:
            name = self.owner.definition.actor_class.__name__
            raise ConfigurationError(
                f"{name} has no state and no reminders; declare it as 'class {name}(Actor[State])'"
            )

    def delete(self) -> None:
        """Delete the state and the reminders. The receipts stay, so that the deletion can be retried safely."""
        self._require_state()
        if self._state is not None:
            self._state.close()
        self._state = None
        if self.unknown is not None:
            self.unknown.clear_objects()
        self.document = Document(None, {}, self.document.receipts.of_deleted_state(self._now()))

    def finish(self, actor: object | None, *, may_save: bool = True) -> Document:
        """Return the document with all changes.

        Raises :class:`Mismatch` for state that does not fit its type, and :class:`InvocationFailed` for a lost call.
        """
        if self._expected:
            self._check_calls_started()
        if (receipts := self.document.receipts).deleted:
            self.document = self.document._replace(receipts=receipts.without_expired(self._now()))
        document, state = self.document, self._state
        if state is None:
            return document
        changed = state.changed(may_save=may_save)
        if actor is not None and (name := self.kept_attribute(actor)) is not None:
            raise Mismatch(
                "it refers to a part of the state, and changes through it in later turns would be lost; "
                "go through self.state each time, or keep a copy",
                f"attribute self.{name}",
            )
        return document if changed is None else Document(changed, document.reminders, document.receipts)

    def kept_attribute(self, actor: object) -> str | None:
        """Return the name of an attribute of the actor that refers to a mutable part of this turn's state, or None."""
        if self._state is None or actor is None or len(vars(actor)) == 1:  # no instance stays, or only its owner
            return None
        return attribute_within(actor, self._state.value)

    def may_keep_state(self, actor: object) -> bool:
        """Return whether an attribute may refer to the state of a turn that has failed. Does not raise."""
        try:
            return self.kept_attribute(actor) is not None
        except Exception:  # noqa: BLE001 - the turn may have put any object into the state
            return True

    def _scheduled(self, method: str, arguments: Sequence[Any], *, is_saved: bool = False) -> tuple[str, Any]:
        return scheduled_arguments(self.owner.definition.method(method), arguments, self.unknown, is_saved=is_saved)

    def set_reminder(
        self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None, *, at: float | None
    ) -> None:
        """Add or replace a reminder. It first fires at the timestamp ``at``, or else in ``after`` seconds.

        A past ``at`` is kept, since this clock may be ahead. With a period, only its last missed time is.
        """
        self._require_state()
        given, tags = self._scheduled(method, arguments, is_saved=True)
        now = self.owner.clock()
        due = _milliseconds(now + after if at is None else at)
        period = None if every is None else _milliseconds(every)
        since = None
        if period is not None and (at is None or at <= now):
            since = int(now * 1_000)  # the schedule depends on this clock, and is corrected if that goes back
            due += max(since - due, 0) // period * period
        reminder = Reminder(method, read_json(given), max(due, EARLIEST), period, since=since, tags=tags)
        self.document = self.document.with_reminder(name, reminder)

    def cancel_reminder(self, name: str) -> bool:
        """Remove a reminder, and return whether it existed."""
        existed = name in self.document.reminders
        self.document = self.document.with_reminder(name, None)
        return existed
