"""The uncommitted work of one turn of an ``Actor``: its state object, reminders, timers and nested calls. No I/O."""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.encoding.state import stored_json
from orbit_net._actors.classes.header import NO_HEADER, Header
from orbit_net._actors.classes.records.fingerprint import Fingerprint
from orbit_net._actors.classes.turn import abort_reason, tagged
from orbit_net._actors.client.calling_turn import CallingTurn
from orbit_net._actors.state.ids import id_of
from orbit_net._rpc.call_variables import capture
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from orbit_net._actors.classes.definition import MethodDefinition
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._orbit_node.durable.turns.runner import DurableRunner
    from orbit_net._orbit_node.durable.turns.transaction import Transaction
    from orbit_net._transports.streams.chain import WaitingTurn
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference


class TurnContext(CallingTurn):
    """A turn of an activation."""

    owner: DurableRunner

    __slots__ = ("_atomic", "_calls", "effects", "fingerprint", "scheduled", "transaction")

    def __init__(
        self,
        owner: DurableRunner,
        asked: Iterable[WaitingTurn],
        claim: ActorClaim | None,
        document: Document,
        header: Header = NO_HEADER,
    ) -> None:
        super().__init__(owner, document, asked, claim)
        self.header = header
        self.fingerprint: Fingerprint | None = None
        """That of a call with an idempotency key."""
        self.transaction: Transaction | None = None
        self.scheduled: str | None = None
        """The method of a timer or reminder, or empty for a call. None where no transaction can start."""
        self.failed = False
        self.effects: list[Callable[[], None]] = []
        """Run once the turn is saved."""
        self._atomic = 0
        self._calls: dict[tuple[AddressableReference, str], int] | None = None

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
            transaction = self.transaction
            if transaction is not None and outer is None:
                transaction.opener_failure = abort_reason(error)
            if self._changes() != before or (transaction is not None and transaction.calls > calls):
                self.abort(name, error)
            raise
        finally:
            self._atomic -= 1

    def _changes(self) -> object:
        """Return a value that stays equal as long as the turn and its transaction change nothing."""
        return self.changes(), len(self.effects), {} if self.transaction is None else self.transaction.changes()

    @property
    def is_in_transaction(self) -> bool:
        """Whether it has begun or joined a transaction."""
        return self.transaction is not None

    @property
    def must_await_calls(self) -> bool:
        """Whether a call that is created now belongs to a transaction. Any other may be left to a task."""
        return self._atomic > 0 or self.transaction is not None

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
        """Convert a call's arguments, and take their fingerprint if the call has a key. Raises :class:`Mismatch`."""
        if tags:  # hot path
            placed, named = tagged(placed, named, tags)
        arguments = self.decoded(method, placed, named, is_tagged=bool(tags))
        header = self.header
        if header.key and self.owner.definition.stateful:
            self.fingerprint = Fingerprint(method, (placed, named), arguments, self.unknown, header.origin)
        return arguments

    def set_timer(self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None) -> None:
        """Start a timer once the turn is saved."""
        given, tags = self._scheduled(method, arguments)
        header = Header(tags=stored_json(tags))
        self.effects.append(partial(self.owner.timers.start, name, method, given, header, after, every, capture()))

    def cancel_timer(self, name: str) -> None:
        """Cancel a timer once the turn is saved."""
        self.effects.append(partial(self.owner.timers.cancel, name))

    def deactivate(self) -> None:
        """End the activation once the turn is saved."""
        self.effects.append(self.owner.deactivate)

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
