"""The uncommitted work of one turn of an ``Actor``: its state object, reminders, timers and nested calls. No I/O."""

from __future__ import annotations

from contextlib import contextmanager, suppress
from functools import partial
from hashlib import blake2b
from math import ceil
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.durable.encoding.conversion import Mismatch, visiting
from orbit_net._actors.durable.encoding.parts import attribute_within
from orbit_net._actors.durable.encoding.state import WorkingState, stored_json
from orbit_net._actors.durable.encoding.tags import tags_of, with_tags
from orbit_net._actors.durable.encoding.unknown_fields import UnknownFields
from orbit_net._actors.durable.header import NO_HEADER, Header
from orbit_net._actors.durable.records.document import Document
from orbit_net._actors.durable.records.fingerprint import Fingerprint
from orbit_net._actors.durable.records.reminders import Reminder
from orbit_net._actors.state.ids import id_of
from orbit_net._base.strict_json import read_json
from orbit_net._rpc.call_variables import capture
from orbit_net._transports.streams.chain import WaitChain
from orbit_net._transports.streams.failure import failure_of
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from orbit_net._actors.durable.definition import MethodDefinition
    from orbit_net._actors.durable.turns.runner import DurableRunner
    from orbit_net._actors.durable.turns.transaction import Transaction
    from orbit_net._transports.streams.chain import WaitingTurn
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference

_MAX_MILLISECONDS: Final = 1 << 60


class TurnContext(WaitChain):
    """A turn works on its own state object, so dropping the context undoes the turn."""

    __slots__ = (
        "_atomic",
        "_calls",
        "_state",
        "aborted",
        "document",
        "effects",
        "failed",
        "fingerprint",
        "header",
        "owner",
        "scheduled",
        "transaction",
        "unknown",
    )

    def __init__(
        self,
        owner: DurableRunner,
        asked: Iterable[WaitingTurn],
        claim: ActorClaim | None,
        document: Document,
        header: Header = NO_HEADER,
    ) -> None:
        super().__init__(owner.reference, asked, claim)
        self.owner = owner
        self.document = document
        """With the turn's changes, except those to the state object."""
        self.header = header
        self.fingerprint: Fingerprint | None = None
        """That of a call with an idempotency key."""
        self.transaction: Transaction | None = None
        self.scheduled: str | None = None
        """The method of a timer or reminder, or empty for a call. None where no transaction can start."""
        self.failed = False
        self.effects: list[Callable[[], None]] = []
        """Run once the turn is saved."""
        self.unknown: UnknownFields | None = None
        self._atomic = 0
        self.aborted = ""
        """Why the turn must not be saved, if a transactional method has failed after a change."""
        self._state: WorkingState | None = None
        self._calls: dict[tuple[AddressableReference, str], int] | None = None

    def end(self) -> None:
        """Mark the turn as finished."""
        self.over, self.asked = True, ()
        if self._state is not None:
            self._state.close()

    @contextmanager
    def atomically(self, name: str) -> Iterator[None]:
        """Run a transactional method. If it fails after a change, the turn is ``aborted``.

        Its changes cannot be undone alone, because its caller may hold references into the state.
        """
        outer, before = self.transaction, self._changes()
        calls = 0 if outer is None else outer.calls
        self._atomic += 1
        try:
            yield
        except BaseException as error:
            reason = f"the transaction was aborted: {failure_of('its transactional method', error).description}"
            transaction = self.transaction
            if transaction is not None and outer is None:
                transaction.opener_failure = reason
            if self._changes() != before or (transaction is not None and transaction.calls > calls):
                self.aborted = self.aborted or f"{reason}; the error was caught, but {name} had already made changes"
            raise
        finally:
            self._atomic -= 1

    def _changes(self) -> object:
        """Return a value that stays equal as long as the turn and its transaction change nothing."""
        try:
            state = None if self._state is None else self._state.changed(may_save=False)
        except Exception:  # noqa: BLE001 - state may be invalid in the middle of a turn, and then counts as changed
            return object()
        others = {} if self.transaction is None else self.transaction.changes()
        return state, self.document.state, self.document.reminders, len(self.effects), others

    def keep_unknown(self) -> UnknownFields:
        """Return the turn's unknown fields, to add those of an argument or a result."""
        if self.unknown is None:
            self.unknown = UnknownFields()
            if self._state is not None:
                self._state.unknown = self.unknown
        return self.unknown

    def transaction_of_call(self) -> Transaction | None:
        """Return the transaction that a call of another actor joins, if any. Raises :class:`ConfigurationError`."""
        if self.transaction is None and self._atomic:
            if self.scheduled is None:
                raise ConfigurationError(
                    "a @transactional method cannot call other actors from a hook or a @reentrant method; "
                    "start it with a timer"
                )
            return self.owner.begin(self)
        return self.transaction

    def arguments(
        self, method: MethodDefinition, placed: Sequence[Any], named: Mapping[str, Any], tags: str = ""
    ) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """Convert the JSON values of a call's arguments. Raises :class:`Mismatch`.

        With ``tags``, another version of the class has encoded them, so an unknown field is no misspelling but is kept.
        """
        if tags:
            try:
                tree = read_json(tags)
            except ValueError:
                raise Mismatch("tags in the header") from None
            placed, named = (placed, with_tags(named, tree)) if named else (with_tags(list(placed), tree), named)
        try:
            arguments = method.decode(placed, named)
        except Mismatch:
            if not tags:
                raise
            arguments = visiting(self.keep_unknown(), method.decode, placed, named)
        header = self.header
        if header.key and self.owner.definition.stateful:
            self.fingerprint = Fingerprint(method, (placed, named), arguments, self.unknown, header.origin)
        return arguments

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
        self.document = Document(None, {}, self.document.receipts.of_deleted_state(self.owner.host.now()))

    def finish(self, actor: object, *, may_save: bool = True) -> Document:
        """Return the document with all changes. Raises :class:`Mismatch` for state that does not fit its type."""
        if (receipts := self.document.receipts).deleted:
            self.document = self.document._replace(receipts=receipts.without_expired(self.owner.host.now()))
        document, state = self.document, self._state
        if state is None:
            return document
        changed = state.changed(may_save=may_save)
        if (name := self.kept_attribute(actor)) is not None:
            raise Mismatch(
                "it refers to a part of the state, and changes through it in later turns would be lost; "
                "go through self.state each time, or keep a copy",
                f"attribute self.{name}",
            )
        return document if changed is None else Document(changed, document.reminders, document.receipts)

    def kept_attribute(self, actor: object) -> str | None:
        """Return the name of an attribute of the actor that refers to a mutable part of this turn's state, or None."""
        if self._state is None or len(vars(actor)) == 1:  # only its owner
            return None
        return attribute_within(actor, self._state.value)

    def may_keep_state(self, actor: object) -> bool:
        """Return whether an attribute may refer to the state of a turn that has failed. Does not raise."""
        try:
            return self.kept_attribute(actor) is not None
        except Exception:  # noqa: BLE001 - the turn may have put any object into the state
            return True

    def _scheduled(self, method: str, arguments: Sequence[Any], *, is_saved: bool = False) -> tuple[str, Any]:
        """Return the JSON of the arguments of a timer or reminder, and their tags.

        Saved arguments keep their types if all of them can. Otherwise they are converted like those of a call.
        """
        definition = self.owner.definition.method(method)

        def encode(definition: MethodDefinition, *, tuples: bool) -> tuple[str, Any]:
            placed, _ = visiting(self.unknown, definition.encode, arguments, {})
            return stored_json(placed), read_json(stored_json(tags_of(placed, tuples=tuples)))

        try:
            definition.parameters.check(arguments, {})
            if is_saved:
                with suppress(Mismatch):
                    return encode(definition.exact, tuples=True)
            return encode(definition, tuples=False)
        except (TypeError, Mismatch) as error:
            raise ConfigurationError(f"invalid arguments for {method}: {error}") from None

    def set_timer(self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None) -> None:
        """Start a timer once the turn is saved."""
        given, tags = self._scheduled(method, arguments)
        header = Header(tags=stored_json(tags))
        self.effects.append(partial(self.owner.timers.start, name, method, given, header, after, every, capture()))

    def set_reminder(
        self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None, *, is_relative: bool
    ) -> None:
        """Add or replace a reminder. Without ``is_relative``, its first time was given as a date."""
        self._require_state()
        given, tags = self._scheduled(method, arguments, is_saved=True)
        now = self.owner.host.clock()
        due = min(ceil((now + after) * 1_000), _MAX_MILLISECONDS)
        period = None if every is None else min(ceil(every * 1_000), _MAX_MILLISECONDS)
        since = int(now * 1_000) if is_relative and period is not None else None
        reminder = Reminder(method, read_json(given), due, period, since=since, tags=tags)
        self.document = self.document.with_reminder(name, reminder)

    def cancel_reminder(self, name: str) -> bool:
        """Remove a reminder, and return whether it existed."""
        existed = name in self.document.reminders
        self.document = self.document.with_reminder(name, None)
        return existed

    def derived_header(self, callee: AddressableReference, method: str) -> Header | None:
        """Return the keys of a nested call, the same in each attempt of this turn; None if the turn has no keys."""
        header = self.header
        if not header.slot:
            return None
        if self._calls is None:
            self._calls = {}
        number = self._calls[callee, method] = self._calls.get((callee, method), 0) + 1

        def derive(name: str) -> str:
            return blake2b(repr((name, id_of(self.reference), method, number)).encode(), digest_size=12).hexdigest()

        key = header.key and derive(header.key)
        origin = header.origin or (self.fingerprint.stable if self.fingerprint else "")
        slot, caller = derive(header.slot), header.caller
        return Header(slot, header.sequence, header.sent, header.repeated, key, True, clock=caller, origin=origin)
