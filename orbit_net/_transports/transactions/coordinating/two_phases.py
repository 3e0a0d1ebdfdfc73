"""Runs an attempt as a two-phase commit, whose decision is in the coordinator's log or in a Raft group."""

from __future__ import annotations

from inspect import isawaitable
from typing import TYPE_CHECKING, TypeVar

from orbit_net._transports.common.repetition import FunctionRun
from orbit_net._transports.transactions.core.drafts import operations_of
from orbit_net._transports.transactions.replicated.keys import check_unused, look_up, storable
from orbit_net._transports.transactions.replicated.requests import Repeated, function_value
from orbit_net.errors import ConfigurationError, TransactionInDoubt

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit_net._transports.transactions.attempt import Attempt
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.coordinating.open_transaction import OpenTransaction
    from orbit_net._transports.transactions.core.drafts import Draft
    from orbit_net.model import AddressableReference

T = TypeVar("T")


class TwoPhases:
    """The committer for any actors. Its transactions are those of ``engine``."""

    def __init__(self, engine: CoordinatorEngine) -> None:
        self._engine = engine

    async def commit(self, drafts: Sequence[Draft], attempt: Attempt) -> Mapping[AddressableReference, str]:
        """Commit operations, and return what the actors have sent with their votes."""

        async def add_all(transaction: OpenTransaction) -> OpenTransaction:
            self._engine.add_operations(transaction.id, operations_of(drafts))
            return transaction

        attempt.is_for_group = bool(attempt.is_for_group)
        return (await self._transact(add_all, attempt)).states

    async def commit_in_group(self, drafts: Sequence[Draft], attempt: Attempt) -> Mapping[AddressableReference, str]:
        """Do what :meth:`commit` does, with the Raft group as the last participant."""
        attempt.is_for_group = True
        return await self.commit(drafts, attempt)

    async def run(self, function: Callable[[OpenTransaction], Awaitable[T]], digest: str, attempt: Attempt) -> T:
        """Run a program's function, commit, and return its result. ``digest`` is that of a keyed call's request."""

        async def call(transaction: OpenTransaction) -> T:
            with (
                self._engine.while_active(transaction.id),
                FunctionRun(None if attempt.key is None else attempt.key.name),
            ):
                pending = function(transaction)
                if not isawaitable(pending):
                    raise ConfigurationError("transact() needs an 'async def' function that has no 'yield'")
                result = await pending
            if attempt.key is not None:
                attempt.result = function_value(storable(result), digest)
            return result

        attempt.is_function = True
        if attempt.key is not None:
            attempt.is_for_group = True
        return await self._transact(call, attempt)

    async def _transact(self, work: Callable[[OpenTransaction], Awaitable[T]], attempt: Attempt) -> T:
        group = None if attempt.key is None else self._engine.group
        if group is not None:
            self._engine.check_serving()
            await check_unused(group.actors, attempt)
        try:
            async with self._engine.transaction(attempt) as transaction:
                result = await work(transaction)
                attempt.is_committing = True
        except (Repeated, TransactionInDoubt):
            raise
        except Exception as error:
            if group is not None and not getattr(error, "retryable", False):
                await look_up(group.actors, attempt)
            raise
        return result
