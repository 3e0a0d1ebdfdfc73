"""``transact()`` and ``snapshot()`` on a member of a Raft group: idempotency keys, and the calls that need no core."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._base.strict_json import read_own_json, write_exact_keys
from orbit_net._transports.common.idempotency import SORTED_JSON, digest, key_for
from orbit_net._transports.common.repetition import check_own_key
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
    function_value,
    repeated_value,
    states_in,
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
    from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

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
        self._sent_at = self._start
        """The start of that attempt."""
        self._request = ""
        """The digest of a function's request."""

    async def commit(self, operations: Sequence[TransactionOperation]) -> Mapping[AddressableReference, str]:
        """Commit operations, and return what the actors have sent with their votes."""
        types = self._actors.types
        replicated = len([each for each in operations if each.target_actor.addressable_type in types])
        is_one_entry = 0 < replicated == len(operations)
        if self._name is not None:
            self._key = key_for("transact", self._name, _described(operations), self._ttl)
            check_own_key(self._key)
        elif is_one_entry and is_snapshot(operations):
            check_operations(operations)
            return await self.snapshot([each.target_actor for each in operations], is_replicated=True)
        self._is_for_group = replicated > 0 or self._key is not None
        try:
            if is_one_entry and observed.transactions is None:  # only an observer needs an ID and phases
                return await self._repeat(partial(self._submit, operations))
            return await super().commit(operations)
        except Repeated as repeated:
            return states_in(repeated.result, [each.target_actor for each in operations])

    async def snapshot(
        self, actors: Collection[AddressableReference], *, is_replicated: bool
    ) -> Mapping[AddressableReference, str]:
        """Return the states of at least one actor. Replicated ones alone need no transaction."""
        if is_replicated:
            return await self._repeat(partial(self._read, actors))
        return await super().snapshot(actors, is_replicated=False)

    async def run(self, function: Callable[[OpenTransaction], Awaitable[T]], request: object) -> T:
        """Run a program's function in a transaction until that commits, and return its last result."""
        if self._name is not None:
            self._key, self._is_for_group = key_for("transact", self._name, None, self._ttl), True
            check_own_key(self._key)
            self._request = _digest_of(request)
        try:
            return await super().run(function, request)
        except Repeated as repeated:
            result: T = repeated_value(repeated.result, self._request)
            return result

    def _before_commit(self, attempt: Attempt, result: Any) -> None:
        if self._key is not None:
            attempt.result = function_value(_storable(result), self._request)

    # --- without the core ------------------------------------------------------------------------

    async def _read(
        self, actors: Collection[AddressableReference], attempt: Attempt
    ) -> dict[AddressableReference, str]:
        self._engine.check_serving()
        attempt.is_committing = True
        try:
            return await self._actors.snapshot(actors, attempt.wait_limit(self._timeout))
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
        """Run an attempt, once the key has shown that no earlier one has committed."""
        if self._doubt is not None:
            await self._end_doubt(attempt)
        self._sent_at = anyio.current_time()
        try:
            return await once(attempt)
        except TransactionInDoubt as error:
            if not attempt.is_committing:
                raise
            self._doubt = error
            raise TransactionAborted(str(error), retryable=True) from error

    async def _end_doubt(self, attempt: Attempt) -> None:
        assert self._key is not None
        attempt.is_committing = True
        try:
            receipt = await self._actors.group.settle(self._key, self._sent_at, attempt.wait_limit(self._timeout))
        except OrbitError as error:
            raise unavailable(error) from error
        self._doubt = None
        if receipt is not None:
            _raise_unless_committed(receipt)
        attempt.is_committing = False

    async def _in_transaction(self, work: Callable[[OpenTransaction], Awaitable[T]], attempt: Attempt) -> T:
        key = self._key
        if key is None:
            return await super()._in_transaction(work, attempt)
        self._engine.check_serving()
        attempt.is_committing = True
        await self._actors.catch_up((), attempt.wait_limit(self._timeout))
        if (receipt := self._actors.group.receipt(key)) is not None:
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


def _digest_of(request: object) -> str:
    """Return the digest of a keyed function's ``request``. Raises :class:`ConfigurationError`."""
    if request is None:
        raise ConfigurationError(
            "a function with an idempotency_key needs request=: a JSON value that specifies what is asked, and for "
            'whom, such as request=["refund", user_id, order_id]. The key then answers only a call with that value'
        )
    try:
        return digest(SORTED_JSON.encode(request))
    except (TypeError, ValueError, RecursionError) as error:  # it names a type, and has no data
        raise ConfigurationError(f"request= must be a JSON value: {error}") from None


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
