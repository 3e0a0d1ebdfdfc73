"""The etcd-compatible key space as a Raft state machine."""

from __future__ import annotations

from types import GeneratorType
from typing import TYPE_CHECKING, Any, Final, Protocol

from grpclib.exceptions import GRPCError

from orbit_net._base.public import set_module
from orbit_net._operations.etcd.errors import LEASE_NOT_FOUND
from orbit_net._orbit_node.keyspace.core.commands import decode_request, is_request
from orbit_net._orbit_node.keyspace.core.execution import Execution, complete
from orbit_net._orbit_node.keyspace.core.leases import Leases
from orbit_net._orbit_node.keyspace.core.mvcc import STEP, MvccStore
from orbit_net._orbit_node.keyspace.core.range_query import read_range
from orbit_net._orbit_node.keyspace.core.snapshot import read_parts, write_parts
from orbit_net.errors import EncodeError
from orbit_net.proto.etcdserverpb import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    PutRequest,
    ResponseHeader,
    TxnRequest,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from orbit_net._orbit_node.keyspace.core.commands import KeyspaceRequest
    from orbit_net._orbit_node.keyspace.core.execution import Steps
    from orbit_net._transports.raft.commands import RaftCommand, UserCommand
    from orbit_net.proto.etcdserverpb import RangeRequest, RangeResponse, TxnResponse
    from orbit_net.proto.mvccpb import KeyValue


_SHARDS_PER_STEP: Final = 64
"""Shards of the old store that are freed per restore step. Freeing a gigabyte blocks for a third of a second."""


@set_module("orbit_net.keyspace")
class KeyspaceObserver(Protocol):
    """Callbacks for changes of a :class:`Keyspace`. They run while a command is applied, so must not block or raise."""

    def on_change(self, revision: int, keys: Sequence[KeyValue]) -> None:
        """Called with the keys that ``revision`` changed. A deleted key has ``version`` 0.

        A revision of more than 1,000 keys is reported in several consecutive calls.
        """

    def on_lease(self, lease: int, seconds: int) -> None:
        """Called when a lease is granted, with its TTL in seconds, or revoked, with 0."""

    def on_restore(self, revision: int) -> None:
        """Called after a Raft snapshot has replaced the key-value store's contents. May run on another thread.

        ``revision`` is the store's revision before the restore.
        """


@set_module("orbit_net.keyspace")
class Keyspace:
    """An MVCC key-value store with leases and transactions, for use as the state machine of a :class:`RaftConsensus`.

    :class:`~orbit_net.keyspace.KeyspaceServer` serves it and expires its leases. Direct reads see this node's state,
    which may be stale. Responses share the store's messages and must not be modified.
    """

    def __init__(self) -> None:
        self.versions = MvccStore()
        self.leases = Leases()
        self._observers: tuple[KeyspaceObserver, ...] = ()
        self._execution = Execution(self.versions, self.leases)
        self._running: Iterator[int] = iter(())
        self._verbs: dict[type[Any], Callable[[Any], Any]] = {
            PutRequest: lambda request: self._execution.put(request),
            DeleteRangeRequest: lambda request: self._execution.delete_range(request),
            TxnRequest: lambda request: self._execution.txn(request),
            CompactionRequest: self._compact,
            LeaseGrantRequest: self._grant,
            LeaseRevokeRequest: self._revoke,
        }

    @property
    def revision(self) -> int:
        """The key-value store's current revision, as in etcd. An empty store is at revision 1."""
        return self.versions.revision

    def subscribe(self, observer: KeyspaceObserver) -> None:
        """Notify ``observer`` of each later change to the store's keys and leases."""
        self._observers = (*self._observers, observer)

    def unsubscribe(self, observer: KeyspaceObserver) -> None:
        """Stop notifying ``observer`` of changes to the key-value store."""
        self._observers = tuple(each for each in self._observers if each is not observer)

    # --- reading ---------------------------------------------------------------------------------

    def range(self, request: RangeRequest) -> RangeResponse:
        """Run an etcd range request on this node's state, which may be stale.

        Raises :class:`GRPCError` for a compacted or future revision.
        """
        self._finish_command()
        return read_range(self.versions, request)

    def read_only_txn(self, request: TxnRequest) -> TxnResponse:
        """Run a read-only transaction on the local state. Raises :class:`GRPCError` like :meth:`range`."""
        self._finish_command()
        return complete(self._execution.txn(request))

    def _finish_command(self) -> None:
        """Complete a suspended command, so that no read sees a part of it. The services wait for it instead."""
        while self.versions.open:
            next(self._running)

    # --- as a state machine ----------------------------------------------------------------------

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Apply a committed Raft command that holds an etcd write request. Other commands are ignored.

        Raises :class:`GRPCError`, without changing anything, where etcd would reject the request.
        """
        return complete(self._apply_steps(index, command))

    def _check_known(self, command: UserCommand) -> None:
        """Raise :class:`EncodeError` for a command that :meth:`apply` would ignore. Raft calls this at a proposal."""
        if not is_request(command):
            raise EncodeError(
                "cannot propose this UserCommand: a Keyspace would ignore it. Write through an etcd client"
            )

    def _apply_steps(self, index: int, command: RaftCommand) -> Steps[Any]:
        """Do the work of :meth:`apply` in steps, between which Raft sends and receives its messages."""
        request = decode_request(command)
        if request is None:
            return None
        answers: list[Any] = []
        self._running = self._execute(request, answers.append)
        yield from self._running
        yield from self.versions.sweep()
        return answers[0]

    def _execute(self, request: KeyspaceRequest, respond: Callable[[Any], None]) -> Iterator[int]:
        versions = self.versions
        versions.busy = True
        try:
            answer = self._verbs[type(request)](request)
            respond((yield from answer) if isinstance(answer, GeneratorType) else answer)
            changed = versions.commit()
            for start in range(0, len(changed), STEP):
                step = changed[start : start + STEP]
                for observer in self._observers:
                    observer.on_change(versions.revision, step)
                yield len(step)
        finally:
            versions.busy = False

    def _header(self) -> ResponseHeader:
        return ResponseHeader(revision=self.versions.revision + bool(self.versions.open))

    def _compact(self, request: CompactionRequest) -> CompactionResponse:
        self.versions.compact(request.revision)
        return CompactionResponse(header=self._header())

    def _grant(self, request: LeaseGrantRequest) -> LeaseGrantResponse:
        self.leases.grant(request.id, request.ttl)
        for observer in self._observers:
            observer.on_lease(request.id, request.ttl)
        return LeaseGrantResponse(header=self._header(), id=request.id, ttl=request.ttl)

    def _revoke(self, request: LeaseRevokeRequest) -> Steps[LeaseRevokeResponse]:
        lease = request.id
        if lease not in self.leases.seconds:
            raise GRPCError(*LEASE_NOT_FOUND)
        yield from self._execution.delete_leased(lease)
        self.leases.revoke(lease)
        for observer in self._observers:
            observer.on_lease(lease, 0)
        return LeaseRevokeResponse(header=self._header())

    # --- snapshots -------------------------------------------------------------------------------

    def snapshot_pieces(self) -> Iterator[bytes]:
        """Return a snapshot of the keys, history and leases in chunks. Commands may be applied during the iteration."""
        return write_parts(self.versions, self.leases)

    def restore_pieces(self, pieces: Iterator[bytes]) -> Iterator[None]:
        """Replace the key-value store's contents with a Raft snapshot, yielding between steps.

        The contents change atomically at the end. Raises :class:`DecodeError` for an invalid snapshot.
        """
        versions, leases = MvccStore(), Leases()
        yield from read_parts(pieces, versions, leases)
        before, self.versions = self.versions, versions
        self.leases = leases
        self._execution = Execution(versions, leases)
        for observer in self._observers:
            observer.on_restore(before.revision)
        old = [part for part in before.keys.freeze() if part]
        del before
        while old:
            del old[-_SHARDS_PER_STEP:]
            yield

    def __repr__(self) -> str:
        return f"<Keyspace {self.versions!r}, {self.leases!r}>"
