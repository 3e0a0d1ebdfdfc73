"""The uncommitted work of one turn of an ``Actor``: its state object, reminders, timers and nested calls. No I/O."""

from __future__ import annotations

from functools import partial
from hashlib import blake2b
from math import ceil
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._cluster.actors.chain import WaitChain
from orbit_net._cluster.actors.durable.document import Document, Reminder, id_of
from orbit_net._cluster.actors.durable.header import NO_HEADER, Header
from orbit_net._cluster.actors.durable.values import Mismatch, stored_json
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from orbit_net._cluster.actors.chain import WaitingTurn
    from orbit_net._cluster.actors.durable.activation import DurableActivation
    from orbit_net._cluster.actors.durable.transaction import Transaction
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference

_UNREAD: Final[Any] = object()
_MAX_MILLISECONDS: Final = 1 << 60


class TurnContext(WaitChain):
    """A turn works on its own state object, so dropping the context undoes the turn."""

    __slots__ = ("_calls", "_state", "_text", "activation", "document", "effects", "header", "transaction")

    def __init__(
        self,
        activation: DurableActivation,
        asked: Iterable[WaitingTurn],
        claim: ActorClaim | None,
        document: Document,
        header: Header = NO_HEADER,
    ) -> None:
        super().__init__(activation.reference, asked, claim)
        self.activation = activation
        self.document = document
        """With the turn's changes, except those to the state object."""
        self.header = header
        self.transaction: Transaction | None = None
        self.effects: list[Callable[[], None]] = []
        """Run once the turn is saved."""
        self._state = _UNREAD
        self._text = ""
        """The JSON of the state object when the turn got it."""
        self._calls: dict[tuple[AddressableReference, str], int] | None = None

    @property
    def state(self) -> Any:
        """The state object. It is taken from the activation's cache, to which only a successful turn returns it."""
        if self._state is _UNREAD:
            self._require_state()
            activation, stored = self.activation, self.document.state
            cached, activation.cached = activation.cached, None
            if cached is not None and cached[0] == stored:
                _, self._state, self._text = cached
            else:
                schema = activation.schema
                self._state = schema.state_type() if stored is None else schema.read_state(stored)
                self._text = schema.write_state(self._state)
        return self._state

    @state.setter
    def state(self, state: Any) -> None:
        _ = self.state
        self._state = state

    def _require_state(self) -> None:
        if not self.activation.schema.stateful:
            name = self.reference.addressable_type
            raise ConfigurationError(
                f"{name} has no state and no reminders; declare it as 'class {name}(Actor[State])'"
            )

    def delete(self) -> None:
        """Delete the state and the reminders. The receipts stay, so that the deletion can be retried safely."""
        self._require_state()
        self._state = _UNREAD
        self.document = self.document._replace(state=None, reminders={})

    def finish(self) -> Document:
        """Return the document with all changes. Raises :class:`Mismatch` for state that does not fit its type."""
        document = self.document
        if self._state is not _UNREAD:
            text = self.activation.schema.write_state(self._state)
            if text != self._text:
                document = Document(text, *document[1:])
            self.activation.cached = document.state, self._state, text
        return document

    def _arguments(self, method: str, arguments: Sequence[Any]) -> str:
        schema = self.activation.schema.method(method)
        try:
            schema.parameters.check(arguments, {})
            return stored_json(schema.encode(arguments, {})[0])
        except (TypeError, Mismatch) as error:
            raise ConfigurationError(f"invalid arguments for {method}: {error}") from None

    def set_timer(self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None) -> None:
        """Start a timer once the turn is saved."""
        given = self._arguments(method, arguments)
        self.effects.append(partial(self.activation.timers.start, name, method, given, after, every))

    def set_reminder(self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None) -> None:
        """Add or replace a reminder."""
        self._require_state()
        due = min(ceil((self.activation.host.clock() + after) * 1_000), _MAX_MILLISECONDS)
        period = None if every is None else min(ceil(every * 1_000), _MAX_MILLISECONDS)
        self.put_reminder(name, Reminder(method, read_json(self._arguments(method, arguments)), due, period))

    def put_reminder(self, name: str, reminder: Reminder) -> None:
        """Store a reminder as it is."""
        self.document = self.document._replace(reminders={**self.document.reminders, name: reminder})

    def cancel_reminder(self, name: str) -> bool:
        """Remove a reminder, and return whether it existed."""
        reminders = dict(self.document.reminders)
        existed = reminders.pop(name, None) is not None
        self.document = self.document._replace(reminders=reminders)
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
        return Header(derive(header.slot), header.sequence, header.sent, header.repeated, key, derived=True)
