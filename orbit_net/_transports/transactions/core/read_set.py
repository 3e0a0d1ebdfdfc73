"""The reads of one open transaction, at its coordinator. Sans-IO."""

from __future__ import annotations

from operator import ne
from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.core.read import InitialText, is_read, reading, with_initial_state
from orbit_net._transports.transactions.transaction_id import name_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net.model import AddressableReference

_LARGE: Final = 262_144
"""Characters of a state that would fill a quarter of a Raft entry."""


class ReadSet:
    """Records what a transaction has read, and whether that is known to be the state of one instant.

    Attributes:
        operations: The operations that validate the reads.
        has_changed: Whether a replicated actor had changed when a later one was read.
        has_hosted: Whether it has read an actor that is not replicated.
    """

    def __init__(self) -> None:
        self.operations: list[TransactionOperation] = []
        self.has_changed = False
        self.has_hosted = False
        self._rows: dict[str, str | None] = {}
        self._initial: dict[tuple[str, str], tuple[TransactionOperation, InitialText]] = {}

    def add(
        self, operation_id: str, actor: AddressableReference, text: str, add: Callable[[TransactionOperation], None]
    ) -> str:
        """Pass a read to ``add``, and return the state for the program. An actor has one initial state throughout."""
        name = name_of(actor)
        if isinstance(text, InitialText) and name in self._initial:
            _, text = self._initial[name]
        operation = reading(operation_id, actor, text)
        add(operation)
        self.operations.append(operation)
        if isinstance(text, InitialText):
            self._initial.setdefault(name, (operation, text))
        return text

    def note_row(self, row: str, table: Mapping[str, str]) -> None:
        """Record that a row of the group's ``table`` is being read, and compare the earlier ones at this instant."""
        if not self.has_changed:
            self.has_changed = any(map(ne, map(table.get, self._rows), self._rows.values()))
            self._rows[row] = table.get(row)

    @property
    def is_one_instant(self) -> bool:
        """Whether all states that were read have certainly existed together."""
        if not self.has_hosted:
            return not self.has_changed
        return len({(name_of(each.target_actor), each.operation_data) for each in self.operations}) <= 1

    def attach_initial_states(self, operations: dict[str, TransactionOperation], *, is_retry: bool) -> None:
        """Give the read of each unwritten actor that ``operations`` change the state that it has seen.

        A large state could make the request too large. So the first attempt expects ``initial()`` to return it again.
        """
        if not self._initial:
            return
        for name in {name_of(each.target_actor) for each in operations.values() if not is_read(each)}:
            if name not in self._initial:
                continue
            read, text = self._initial[name]
            if is_retry or len(text) <= _LARGE:
                operations[read.operation_id] = with_initial_state(read, text)
            else:
                del operations[read.operation_id]
                compared = reading(f"initial/{read.operation_id}", read.target_actor, str(text))
                operations[compared.operation_id] = compared
