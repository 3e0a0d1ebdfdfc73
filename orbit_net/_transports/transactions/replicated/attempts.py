"""``transact()`` and ``snapshot()`` on a member of a Raft group: idempotency keys, and the calls that need no core."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from orbit_net._base.observe.topics import observed
from orbit_net._base.strict_json import read_own_json, write_exact_keys
from orbit_net._transports.common.idempotency import key_for
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.transactions.coordinating.attempts import Attempts
from orbit_net._transports.transactions.coordinating.coordinator import TransactionCoordinator
from orbit_net._transports.transactions.core.read import is_snapshot
from orbit_net._transports.transactions.core.transaction import check_operations
from orbit_net._transports.transactions.replicated.actors import unavailable
from orbit_net._transports.transactions.replicated.engine import GroupEngine, in_doubt
from orbit_net._transports.transactions.replicated.requests import (
    LOOK_UP,
    Repeated,
    commit_request,
    error_of,
    states_in,
    value_in,
)
from orbit_net._transports.transactions.transaction_id import name_of
from orbit_net.errors import (
    ConfigurationError,
    OrbitError,
    OutcomeUnknown,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.common.replication import Outcome
    from orbit_net._transports.transactions.coordinating.open_transaction import Attempt, OpenTransaction
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net.model import AddressableReference

T = TypeVar("T")


class GroupCoordinator(TransactionCoordinator):
    """The coordinator of a node that is a member of a Raft group."""

    _engine: GroupEngine
    _engine_class = GroupEngine

    def _attempts(self, within: Timeout, vote_timeout: Timeout, key: str | None, ttl: Timeout) -> Attempts:
        return GroupAttempts(self._engine, within, vote_timeout, key, ttl)


class GroupAttempts(Attempts):
    """The attempts of one call, which may have the idempotency key ``name``."""

    _engine: GroupEngine

    def __init__(
        self, engine: GroupEngine, within: Timeout, vote_timeout: Timeout, name: str | None, ttl: Timeout
    ) -> None:
        super().__init__(engine, within, vote_timeout)
        self._actors = engine.actors
        self._name, self._ttl = name, ttl
        self._doubt: TransactionInDoubt | None = None
        """Set while an attempt may yet commit."""

    async def commit(self, operations: Sequence[TransactionOperation]) -> Mapping[AddressableReference, str]:
        """Commit operations, and return what the actors have sent with their votes."""
        types = self._actors.types
        replicated = len([each for each in operations if each.target_actor.addressable_type in types])
        is_one_entry = 0 < replicated == len(operations)
        if self._name is not None:
            self._key = key_for("transact", self._name, _described(operations), self._ttl)
        elif is_one_entry and is_snapshot(operations):
            return await self._repeat(partial(self._read, operations))
        self._is_for_group = replicated > 0 or self._key is not None
        try:
            if is_one_entry and observed.transactions is None:  # only an observer needs an ID and phases
                return await self._repeat(partial(self._submit, operations))
            return await super().commit(operations)
        except Repeated as repeated:
            return states_in(repeated.result, [each.target_actor for each in operations])

    async def run(self, function: Callable[[OpenTransaction], Awaitable[T]]) -> T:
        """Run a program's function in a transaction until that commits, and return its last result."""
        if self._name is not None:
            self._key, self._is_for_group = key_for("transact", self._name, None, self._ttl), True
        try:
            return await super().run(function)
        except Repeated as repeated:
            result: T = read_own_json(value_in(repeated.result))
            return result

    def _before_commit(self, attempt: Attempt, result: Any) -> None:
        if self._key is not None:
            attempt.result = _storable(result)

    # --- without the core ------------------------------------------------------------------------

    async def _read(self, reads: Sequence[TransactionOperation], attempt: Attempt) -> dict[AddressableReference, str]:
        self._engine.check_serving()
        check_operations(reads)
        attempt.is_committing = True
        actors = [read.target_actor for read in reads]
        if not self._actors.is_usable:
            await self._actors.wait_usable(actors, attempt.wait_limit(self._timeout))
        await self._actors.catch_up(actors, self._timeout)
        try:
            return {actor: self._actors.text(actor) for actor in actors}
        except TransactionRefused as error:
            raise TransactionAborted(str(error), retryable=error.retryable) from error

    async def _submit(
        self, operations: Sequence[TransactionOperation], attempt: Attempt
    ) -> dict[AddressableReference, str]:
        engine = self._engine
        engine.check_serving()
        engine.make_room()
        check_operations(operations)
        attempt.is_committing = True
        actors = [each.target_actor for each in operations]
        engine.submitted += 1
        try:
            if not self._actors.is_usable:
                await self._actors.wait_usable(actors, attempt.wait_limit(self._timeout))
            outcome = await self._actors.group.submit(commit_request(operations), self._key, self._timeout)
        except TransactionAborted:
            raise
        except OrbitError as error:
            raise (in_doubt(error) if isinstance(error, OutcomeUnknown) else unavailable(error)) from error
        finally:
            engine.submitted -= 1
        self._doubt = None  # this entry follows those of earlier attempts
        _raise_unless_committed(outcome)
        return states_in(outcome.result, actors)

    # --- idempotency keys ------------------------------------------------------------------------

    async def _repeat(self, once: Callable[[Attempt], Awaitable[T]], *, is_function: bool = False) -> T:
        if self._key is None:
            return await super()._repeat(once, is_function=is_function)
        try:
            return await super()._repeat(partial(self._resending, once), is_function=is_function)
        except Repeated:
            raise
        except Exception as error:
            if self._doubt is None:
                raise
            raise self._doubt from error

    async def _resending(self, once: Callable[[Attempt], Awaitable[T]], attempt: Attempt) -> T:
        """Run an attempt. The key makes it safe to repeat one whose outcome is unknown."""
        try:
            return await once(attempt)
        except TransactionInDoubt as error:
            if not attempt.is_committing:
                raise
            self._doubt = error
            raise TransactionAborted(str(error), retryable=True) from error

    async def _in_transaction(self, work: Callable[[OpenTransaction], Awaitable[T]], attempt: Attempt) -> T:
        key = self._key
        if key is None:
            return await super()._in_transaction(work, attempt)
        self._engine.check_serving()
        attempt.is_committing = True
        await self._actors.catch_up((), attempt.wait_limit(self._timeout))
        if (receipt := self._actors.group.receipt(key)) is not None:
            self._doubt = None
            _raise_unless_committed(receipt)
        attempt.is_committing = False
        try:
            return await super()._in_transaction(work, attempt)
        except (Repeated, TransactionInDoubt):
            raise
        except Exception as error:
            if not getattr(error, "retryable", False):
                await self._look_up(key, attempt)
            raise

    async def _look_up(self, key: IdempotencyKey, attempt: Attempt) -> None:
        """Raise if a key has got a receipt since the attempt has started, whose commit may have caused its failure."""
        try:
            outcome = await self._actors.group.submit(LOOK_UP, key, self._timeout)
        except OrbitError as error:
            attempt.is_committing = True  # so it is repeated, like a commit whose outcome is unknown
            raise in_doubt(error) from error
        self._doubt = None
        if outcome.verdict in (Verdict.REPEATED, Verdict.KEY_REUSED):
            _raise_unless_committed(outcome)


def _raise_unless_committed(outcome: Outcome) -> None:
    if (error := error_of(outcome)) is not None:
        raise error


def _described(operations: Sequence[TransactionOperation]) -> list[Any]:
    """Return what two lists of operations must have in common to be the same request. Their IDs are random."""
    return [
        (name_of(each.target_actor), each.operation_type, each.operation_data, each.compensation_data)
        for each in operations
    ]


def _storable(result: Any) -> str:
    """Return the JSON of a result. Raises :class:`ConfigurationError` unless a repetition could return it."""
    try:
        text = write_exact_keys(result)
    except (TypeError, ValueError) as error:
        fault = str(error)
    else:
        if read_own_json(text) == result:
            return text
        fault = "it would not come back from JSON as it is, as with a tuple in it"
    raise ConfigurationError(
        f"the transaction has aborted: with an idempotency_key, its function must return a JSON value, but {fault}"
    )
