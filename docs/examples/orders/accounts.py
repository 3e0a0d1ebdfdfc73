"""A participant that keeps balances in PostgreSQL."""

# pg8000 has no type annotations.
# pyright: reportMissingTypeStubs=false, reportUnknownVariableType=false

from collections.abc import Callable, Sequence
from typing import Any

from anyio.to_thread import run_sync
from pg8000.native import DatabaseError, literal

from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.transactions import StateKind, TransactionId, TransactionOperation, TransactionState, TransactionVote

PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
CHANGE = "UPDATE accounts SET amount = amount + :change WHERE key = :key AND amount + :change >= 0 RETURNING key"
LOCK_ERRORS = ("55P03", "40P01")  # a lock timeout and a deadlock


class Accounts:
    """The participant ``actor``. ``connect`` opens a pg8000 connection."""

    def __init__(self, actor: AddressableReference, connect: Callable[[], Any]) -> None:
        self.actor = actor
        self.connect = connect

    async def prepare(
        self, transaction_id: TransactionId, operations: Sequence[TransactionOperation], timeout: float
    ) -> TransactionVote:
        """Make the changes durable but not yet visible, and vote."""
        if await self.get_transaction_state(transaction_id) is not None:
            return TransactionVote.yes()  # a duplicate
        try:
            return await run_sync(self._prepare, transaction_id.to_name(self.actor), operations)
        except DatabaseError as error:
            if error.args[0]["C"] in LOCK_ERRORS:
                return TransactionVote.no("the account is locked", retryable=True)
            if error.args[0]["C"].startswith("23") and error.args[0].get("t") != "commits":
                return TransactionVote.no("a constraint forbids the change")
            raise

    def _prepare(self, name: str, operations: Sequence[TransactionOperation]) -> TransactionVote:
        with self.connect() as database:  # closing it rolls back, unless the transaction is prepared
            database.run("BEGIN; SET LOCAL lock_timeout = '5s'")
            database.run("INSERT INTO commits (name) VALUES (:name)", name=name)
            for operation in operations:
                data = operation.operation_data
                if not database.run(CHANGE, key=data["key"], change=data["change"]):
                    return TransactionVote.no(f"not enough in {data['key']}")
            database.run(f"PREPARE TRANSACTION {literal(name)}")
        return TransactionVote.yes()

    async def commit(self, transaction_id: TransactionId) -> None:
        """Commit the transaction, unless that has happened."""
        state = await self.get_transaction_state(transaction_id)
        if state is None:
            raise TransactionRefused("the transaction was rolled back")
        if state.kind is StateKind.PREPARED:
            await self._sql(f"COMMIT PREPARED {literal(transaction_id.to_name(self.actor))}")

    async def abort(self, transaction_id: TransactionId, reason: str) -> None:
        """Roll the transaction back, if it is prepared."""
        state = await self.get_transaction_state(transaction_id)
        if state is None:
            return
        if state.kind is StateKind.COMMITTED:
            raise TransactionRefused("the transaction has committed")
        await self._sql(f"ROLLBACK PREPARED {literal(transaction_id.to_name(self.actor))}")

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState | None:
        """Return the state that the database has."""
        name = transaction_id.to_name(self.actor)
        if name in await self.prepared():  # first, because it may commit between the two queries
            return TransactionState(StateKind.PREPARED)
        if await self._sql("SELECT 1 FROM commits WHERE name = :name", name=name):
            return TransactionState(StateKind.COMMITTED)
        return None

    async def prepared(self) -> list[str]:
        """Return the names of the prepared transactions."""
        return [name for (name,) in await self._sql(PREPARED)]

    async def _sql(self, statement: str, **values: str) -> Any:
        def run() -> Any:
            with self.connect() as database:
                return database.run(statement, **values)

        return await run_sync(run)
