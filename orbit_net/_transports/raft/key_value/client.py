"""The client of the built-in key-value store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.log.escape import quoted
from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, duration, invalid_argument
from orbit_net._rpc.transport.fair_queue import LARGE, current_fair_queue
from orbit_net._transports.common.idempotency import NEEDS_KEY, key_for
from orbit_net._transports.common.repetition import is_repeatable, repeated_write
from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.group.entries import new_id
from orbit_net._transports.raft.commands import UserCommand, encode_command
from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.raft.key_value.copy_on_write import peek
from orbit_net._transports.raft.key_value.json_values import CONTAINERS
from orbit_net._transports.raft.key_value.lock import hold_lock
from orbit_net._transports.raft.key_value.store import KeyValueStore, NoInteger, copier_for
from orbit_net._transports.raft.key_value.view import StoreView
from orbit_net._transports.raft.key_value.watch import Watch
from orbit_net._transports.raft.state_machine import NoStateMachine
from orbit_net.errors import ConfigurationError, EncodeError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable
    from contextlib import AbstractAsyncContextManager
    from datetime import timedelta

    from orbit_net._transports.raft.applying.waiters import Applied
    from orbit_net._transports.raft.consensus import RaftConsensus

_MAX_STEP: Final = 1 << 64
_OTHER_STORE: Final = (
    "%s does not apply its commands to the store of a ReplicatedKeyValue: pass that store as state_machine="
)


@set_module("orbit_net.raft")
class ReplicatedKeyValue:
    """A linearizable key-value client for the leader, or with ``RaftConfig(forward=True)`` for any member.

    Methods raise like :meth:`RaftConsensus.propose`. A write raises :class:`EncodeError` if its key is no string.

    ``store`` is the state machine of ``consensus``, which is the default, or one to which that passes its commands.
    If the state machine is a plain :class:`KeyValueStore`, any other store raises :class:`ConfigurationError`. So do
    the methods, if ``consensus`` has no state machine, and :meth:`put` and :meth:`lock`, if their command has not
    reached ``store``.
    """

    def __init__(self, consensus: RaftConsensus, store: KeyValueStore | None = None) -> None:
        self._raft = node_of(consensus)
        machine = self._raft.state_machine
        if store is None:
            if not isinstance(machine, KeyValueStore):
                raise ConfigurationError("the node's state machine is no KeyValueStore: pass the store that it uses")
            store = machine
        elif type(machine) is KeyValueStore and store is not machine:
            raise ConfigurationError(_OTHER_STORE % consensus.node_id)
        self._store = store
        self._copy = copier_for(machine)
        self._lacks_machine = isinstance(machine, NoStateMachine)
        # Only a write shows whether another state machine wraps the store.
        self._is_unproven = machine is not store

    async def put(self, key: str, value: Any) -> int:
        """Set a value; return the index of its Raft log entry."""
        _check_key(key)
        applied = await self._propose({"Put": {"key": key, "value": value}})
        if self._is_unproven:
            if not (getattr(self._store, "_has_applied", True) or key in self._store.values):
                raise ConfigurationError(_OTHER_STORE % self._raft.node_id)
            self._is_unproven = False
        return applied.index

    async def delete(self, key: str) -> Any:
        """Delete a key and return its previous value."""
        _check_key(key)
        return self._copy((await self._propose({"Delete": {"key": key}})).result)  # a snapshot may still have it

    async def compare_and_set(self, key: str, expected: Any, value: Any) -> bool:
        """Set a value if the current one equals ``expected`` (None for absent), and return whether it did.

        As in JSON, a boolean equals no number.
        """
        _check_key(key)
        command = {"key": key, "expected": expected, "value": value, "compare": "json"}
        applied = await self._propose({"CompareAndSet": command})
        return bool(applied.result)

    @checkpoint_failures
    async def increment(
        self, key: str, by: int = 1, *, idempotency_key: str | None = None, idempotency_ttl: Timeout = None
    ) -> int:
        """Add ``by`` to the integer under a key, or to 0, and return the new number. One call counts at most once.

        A repetition with the same ``idempotency_key`` returns the first result, as for :meth:`RaftConsensus.propose`.
        Raises :class:`ConfigurationError`, and changes nothing, if the key has a value that is no integer, or if a
        transaction's function calls it without an ``idempotency_key``.
        """
        _check_key(key)
        self._check_machine()
        if type(by) is not int or abs(by) >= _MAX_STEP:
            raise invalid_argument("by", by, "an int of at most 64 bits")
        timeout = self._raft.config.proposal_timeout
        if idempotency_key is None:
            if idempotency_ttl is not None:
                raise ConfigurationError(NEEDS_KEY)
            if is_repeatable():
                raise repeated_write("increment a key")
            idempotency_key, idempotency_ttl = new_id(), 2 * timeout  # only this call's own resends have it
        command = {"orbit.Increment": {"key": key, "by": by}}
        once = key_for("increment", idempotency_key, command, idempotency_ttl)
        try:
            applied = await SystemClient(self._raft).propose(encode_command(UserCommand(command)), once, timeout)
        except NoInteger as error:
            raise ConfigurationError(f"cannot increment the key {quoted(key)}: {error.message}") from None
        self._check_result("increment a key", applied.result, int)
        return int(applied.result)

    async def get(self, key: str, *, prefix: bool = False) -> Any:
        """Return a copy of a key's value, or None. The read reflects every write that completed before this call.

        With ``prefix``, return a dict of all keys that start with ``key``, sorted, with their values at one moment. A
        key whose value is None counts as absent.

        To read a large value without the copy, await ``consensus.read_index()`` and then use ``store.values[key]``,
        which must not be changed.
        """
        self._check_machine()
        if prefix:
            _check_key(key, "read")
        # A deposed leader may not know it yet and have stale data, so confirm leadership with a majority first.
        await self._raft.read_index()
        if prefix:
            return await self._view().read(key)
        value = peek(self._store.values, key)
        if type(value) not in CONTAINERS:
            return value
        # One heartbeat round confirms many reads. Their copies take turns, so that they do not delay the next round.
        queue = current_fair_queue()
        if queue.is_full(LARGE):
            await queue.wait(ReplicatedKeyValue, LARGE)  # one source for all, since a subclass may be unhashable
            value = peek(self._store.values, key)  # a subclass of the store may change a value in place
        return self._copy(value)

    def watch(self, key: str, *, prefix: bool = False) -> AsyncGenerator[tuple[str, Any], None]:
        """Return an async iterator of ``(key, value)``: first the current values, and then each change.

        With ``prefix``, it covers all keys that start with ``key``. The value is a copy, or None after a deletion. The
        first values reflect every write that completed before the iteration began. A slow reader skips values, but
        always gets a key's last one. A write that leaves a value as it was yields nothing.

        It waits while the node has no leader, and raises :class:`RaftError` once the node has stopped. Without
        ``RaftConfig(forward=True)``, it can start only on the leader. A cancelled wait loses no change, and the
        iterator need not be closed.
        """
        self._check_machine()
        _check_key(key, "watch")
        return Watch(self._view(), key, is_prefix=prefix)

    def lock(self, name: str, *, ttl: float | timedelta = 15) -> AbstractAsyncContextManager[int]:
        """Return an async context manager that waits for the lock ``name``, and holds it during the block.

        It yields a fencing token, which is higher than that of every earlier holder. The lock is stored under the key
        ``name``, and renewed in the background. If its holder dies, it passes on after ``ttl`` seconds. The waiters of
        one node enter in order, and the nodes take turns. Leaving waits up to 1 s for the release, also after
        a cancellation.

        Raises:
            TimeoutError: The lock is lost, because it could not be renewed in time or the node has stopped. The block
                is cancelled first, before another holder can enter.
            ConfigurationError: The key has a value that is no lock, or this task holds the lock already.
            RaftError: The node has stopped during the wait. Without ``RaftConfig(forward=True)``, also if it is not
                the leader.
        """
        self._check_machine()
        _check_key(name, "lock")
        return hold_lock(self._view(), self._swap, name, duration("ttl", ttl))

    async def _swap(self, key: str, expected: Any, value: Any) -> bool:
        """Compare and set, or for the value None delete. Return whether the comparison has succeeded."""
        command = {"key": key, "expected": expected, "value": value, "compare": "json", "delete": value is None}
        applied = await self._propose({"CompareAndSet": command})
        if not getattr(self._store, "_has_applied", True):
            raise ConfigurationError(_OTHER_STORE % self._raft.node_id)
        self._check_result("use a lock", applied.result, bool)
        return bool(applied.result)

    def _check_result(self, operation: str, result: object, expected: type) -> None:
        if type(result) is not expected:
            raise ConfigurationError(
                f"cannot {operation} on {self._raft.node_id}: its state machine's apply() must return the result of "
                "KeyValueStore.apply()"
            )

    def _view(self) -> StoreView:
        return StoreView.of(self._raft, self._store)

    def _propose(self, command: dict[str, Any]) -> Awaitable[Applied]:
        self._check_machine()
        return self._raft.propose(UserCommand(command), is_checked=True)

    def _check_machine(self) -> None:
        if self._lacks_machine:
            raise ConfigurationError(
                f"cannot use a ReplicatedKeyValue on {self._raft.node_id}: the node has no state machine, so "
                "nothing is stored; pass state_machine=store to RaftConsensus"
            )


def _check_key(key: object, operation: str = "store") -> None:
    if not isinstance(key, str):
        raise EncodeError(f"cannot {operation} a key of type {type(key).__name__}: a KeyValueStore takes only a str")
