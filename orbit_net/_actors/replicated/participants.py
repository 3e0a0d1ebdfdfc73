"""Shows the rows of replicated participants as records of actors, for scans, watches and an operator's commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._actors.state.ids import actor_of, id_of
from orbit_net._actors.state.listing import Listed
from orbit_net._actors.state.store import CommitUnknown, Conflict, Record
from orbit_net._base.sorted_keys import end_of
from orbit_net._base.strict_json import read_json, write_sorted_json
from orbit_net._transports.group.swap import version_of
from orbit_net._transports.transactions.replicated.actors import row_of
from orbit_net._transports.transactions.replicated.rows import state_row, type_of_state
from orbit_net._transports.transactions.transaction_id import reference_of
from orbit_net.errors import StorageError, TransactionAborted

if TYPE_CHECKING:
    from orbit_net._actors.classes.repair import Repair
    from orbit_net._actors.replicated.store import TableStore
    from orbit_net._transports.group.view import TableView
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.model import AddressableReference

_TIMEOUT: Final = 5.0


class ParticipantRows:
    """The states of ``actors``. The coroutines raise :class:`StorageError`."""

    def __init__(self, actors: ReplicatedActors, view: TableView, store: TableStore) -> None:
        self.types = actors.types
        self._actors = actors
        self._view = view
        self._store = store

    async def catch_up(self, actor_type: str) -> None:
        """Wait until the replica has all states of a type."""
        try:
            await self._actors.catch_up([reference_of(actor_type, "")], _TIMEOUT)
        except TransactionAborted as error:
            raise StorageError(str(error)) from error

    def prefix_of(self, actor_type: str, prefix: str) -> str:
        """Return the start of the rows whose keys start with ``prefix``."""
        return state_row(actor_type, prefix)

    def id_in(self, row: str) -> str:
        """Return the ID of a row's actor."""
        actor_type = type_of_state(row)
        return id_of(reference_of(actor_type, row.removeprefix(state_row(actor_type, ""))))

    def record_text(self, text: str) -> str:
        """Return the record for a row's text."""
        return f'{{"format":1,"schema":1,"state":{text}}}'

    async def list(self, actor_type: str, prefix: str, after: str, limit: int) -> tuple[list[Listed], str]:
        """Return a page in the order of the keys' texts, and the next ``after``."""
        await self.catch_up(actor_type)
        first = state_row(actor_type, prefix)
        start = first
        last = actor_of(after) if after else None
        if last is not None:
            start = max(first, row_of(last) + "\0")
        rows = await self._view.between(start, end_of(first), limit)
        table = self._view.table
        found = [Listed(self.id_in(row), version_of(table[row]), len(table[row].encode()), None) for row in rows]
        if len(found) < limit:
            return found, ""
        return found, found[-1].actor

    async def load(self, reference: AddressableReference) -> Record | None:
        """Return an actor's record, or None if it is in its initial state."""
        await self.catch_up(reference.addressable_type)
        text = self._view.table.get(row_of(reference))
        if text is None:
            return None
        return Record(id_of(reference), version_of(text), 0, self.record_text(text).encode())

    async def repair(self, reference: AddressableReference, repair: Repair) -> int:
        """Put or delete a state, and return its new version. Raises :class:`GRPCError` too."""
        unchanged = f"{id_of(reference)} was not changed"
        row = row_of(reference)
        text = None
        record = await self.load(reference)
        if repair.action == "put":
            try:
                text = write_sorted_json(read_json(repair.argument))
            except ValueError as error:
                raise GRPCError(Status.INVALID_ARGUMENT, f"{unchanged}: the state is not valid JSON: {error}") from None
        elif repair.action == "cancel":
            raise GRPCError(Status.NOT_FOUND, f"{unchanged}: a participant has no reminders")
        elif record is None:
            raise GRPCError(Status.NOT_FOUND, f"{unchanged}: it has no stored state")
        versions = {} if repair.if_version is None else {row: repair.if_version}
        try:
            await self._store.swap(versions, {row: text})
        except Conflict:
            raise GRPCError(Status.ABORTED, f"{unchanged}: it does not have version {repair.if_version}") from None
        except CommitUnknown as error:
            raise GRPCError(
                Status.UNAVAILABLE, f"{id_of(reference)} may or may not have been changed: {error}"
            ) from error
        return version_of(text)
