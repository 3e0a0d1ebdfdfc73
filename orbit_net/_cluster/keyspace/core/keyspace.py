"""The replicated key space of etcd, as a state machine."""

from __future__ import annotations

from types import GeneratorType
from typing import TYPE_CHECKING, Any, Final, Protocol

from grpclib.exceptions import GRPCError

from orbit_net._base.public import set_module
from orbit_net._cluster.keyspace.core.commands import decode_request
from orbit_net._cluster.keyspace.core.errors import LEASE_NOT_FOUND
from orbit_net._cluster.keyspace.core.execution import Execution, complete
from orbit_net._cluster.keyspace.core.leases import Leases
from orbit_net._cluster.keyspace.core.mvcc import STEP, MvccStore
from orbit_net._cluster.keyspace.core.range_query import read_range
from orbit_net._cluster.keyspace.core.snapshot import read_parts, write_parts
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

    from orbit_net._cluster.keyspace.core.commands import KeyspaceRequest
    from orbit_net._cluster.keyspace.core.execution import Steps
    from orbit_net._cluster.raft.commands import RaftCommand
    from orbit_net.proto.etcdserverpb import RangeRequest, RangeResponse, TxnResponse
    from orbit_net.proto.mvccpb import KeyValue


_AT_ONCE: Final = 64
"""Parts of a dictionary that are let go of in one step: a gigabyte at once takes a third of a second."""


@set_module("orbit_net.keyspace")
class KeyspaceObserver(Protocol):
    """Told of what has changed, in the midst of the driver's turn: must not wait, and must not raise."""

    def on_change(self, revision: int, keys: Sequence[KeyValue]) -> None:
        """``revision`` has changed these keys; a deleted one has the ``version`` 0.

        A revision of more than 1,000 keys is reported in several consecutive calls.
        """

    def on_lease(self, lease: int, seconds: int) -> None:
        """A lease was granted for so many seconds, or, with 0, has ended."""

    def on_restore(self, revision: int) -> None:
        """A snapshot took the place of everything; before, it was at ``revision``. May be called in another thread."""


@set_module("orbit_net.keyspace")
class Keyspace:
    """Keys with versions, leases and transactions, the same on every node: give it to a :class:`RaftConsensus`.

    :class:`~orbit_net.keyspace.KeyspaceServer` brings requests here, and lets the time pass. Whoever reads here
    directly sees what this node has: perhaps not the newest. Answers hold the store's own messages: do not change them.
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
        """How many revisions there were, the first being 1."""
        return self.versions.revision

    def subscribe(self, observer: KeyspaceObserver) -> None:
        """Tell ``observer`` of each change from now on."""
        self._observers = (*self._observers, observer)

    def unsubscribe(self, observer: KeyspaceObserver) -> None:
        """Tell it nothing more."""
        self._observers = tuple(each for each in self._observers if each is not observer)

    # --- reading ---------------------------------------------------------------------------------

    def range(self, request: RangeRequest) -> RangeResponse:
        """Read what this node has. Raises :class:`GRPCError` for a revision that cannot be read."""
        self._finish_command()
        return read_range(self.versions, request)

    def read_only_txn(self, request: TxnRequest) -> TxnResponse:
        """Carry out a transaction that changes nothing, on this node alone. Raises :class:`GRPCError` likewise."""
        self._finish_command()
        return complete(self._execution.txn(request))

    def _finish_command(self) -> None:
        """Complete a suspended command, so that no read sees a part of it. The services wait for it instead."""
        while self.versions.open:
            next(self._running)

    # --- as a state machine ----------------------------------------------------------------------

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Carry out a request; others than ours change nothing.

        Raises :class:`GRPCError` for what etcd refuses; nothing has changed then.
        """
        return complete(self._apply_steps(index, command))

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
        """Return everything that is here now, history and leases included; further commands are applied meanwhile."""
        return write_parts(self.versions, self.leases)

    def restore_pieces(self, pieces: Iterator[bytes]) -> Iterator[None]:
        """Replace everything, at once when all is there. Raises :class:`DecodeError` for what is no snapshot."""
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
            del old[-_AT_ONCE:]
            yield

    def __repr__(self) -> str:
        return f"<Keyspace {self.versions!r}, {self.leases!r}>"
