"""The etcd service ``etcdserverpb.KV``, which reads and writes keys."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import NO_SPACE
from orbit_net._operations.etcd.key_range import bounds
from orbit_net._orbit_node.keyspace.core.request_checks import check_key, check_put, check_txn, operations_of
from orbit_net._orbit_node.keyspace.core.request_cost import (
    OF_ANYONE,
    OF_CLIENTS,
    CostLimits,
    check_cost,
    check_parts,
)
from orbit_net._orbit_node.keyspace.services.guard import Guarded
from orbit_net._transports.common.auth.exposure import is_secured
from orbit_net.proto.etcdserverpb.services import KvBase, KvStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
    from orbit_net._orbit_node.keyspace.services.guard import Guard
    from orbit_net.proto.etcdserverpb import (
        CompactionRequest,
        CompactionResponse,
        DeleteRangeRequest,
        DeleteRangeResponse,
        PutRequest,
        PutResponse,
        RangeRequest,
        RangeResponse,
        TxnRequest,
        TxnResponse,
    )


_EXPOSED: Final = "they can read and write all keys, which may include the cluster directory and the state of actors"
_MAX_KEYS: Final = 100_000
"""Maximum keys in one response. Encoding this many takes about a tenth of a second."""


class KeyValueService(Guarded, KvBase):
    """Serves key reads and writes. They are linearizable, except ``serializable`` reads, which are local."""

    _needs_security = True

    def __init__(
        self, guard: Guard, keyspace: Keyspace, route: KeyspaceRoute, members: MemberList, max_size: int
    ) -> None:
        super().__init__(guard)
        self.exposed = None if is_secured(guard.security) else _EXPOSED
        """What unauthenticated peers could do with this service, or None if it has security."""
        self._keyspace = keyspace
        self._route = route
        self._members = members
        self._max_size = max_size

    async def range(self, request: RangeRequest) -> RangeResponse:
        """Read keys."""
        check_key(request)
        self._guard.check(request.key, request.range_end)
        self._check_size(request)
        check_cost(self._keyspace.versions, request, self._cost_limits())
        if request.serializable:
            await self._route.wait_consistent()
            return self._members.sign(self._keyspace.range(request))
        return await self._route.read(
            lambda: self._keyspace.range(request), lambda channel, options: KvStub(channel).range(request, **options)
        )

    async def put(self, request: PutRequest) -> PutResponse:
        """Write a key."""
        check_put(request)
        self._guard.check(request.key)
        self._check_put(request)
        self._check_space()
        return await self._route.propose(request, lambda channel, options: KvStub(channel).put(request, **options))

    async def delete_range(self, request: DeleteRangeRequest) -> DeleteRangeResponse:
        """Delete keys."""
        check_key(request)
        self._guard.check(request.key, request.range_end)
        self._check_deletion(request)
        return await self._route.propose(
            request, lambda channel, options: KvStub(channel).delete_range(request, **options)
        )

    async def txn(self, request: TxnRequest) -> TxnResponse:
        """Run an atomic compare-and-execute transaction."""
        limits = self._cost_limits()
        check_parts(request, limits)
        check_txn(request)
        self._guard.check_txn(request)
        check_cost(self._keyspace.versions, request, limits)
        operations = list(operations_of(request))
        if all(operation.request_range is not None for operation in operations):
            # A transaction with only comparisons has no ``serializable`` flag, so it is linearizable.
            ranges = [operation.request_range for operation in operations if operation.request_range is not None]
            if ranges and all(one.serializable for one in ranges):
                await self._route.wait_consistent()
                return self._members.sign(self._keyspace.read_only_txn(request))
            return await self._route.read(
                lambda: self._keyspace.read_only_txn(request),
                lambda channel, options: KvStub(channel).txn(request, **options),
            )
        for operation in operations:
            if operation.request_delete_range is not None:
                self._check_deletion(operation.request_delete_range)
            if operation.request_put is not None:
                self._check_put(operation.request_put)
        if any(operation.request_put is not None for operation in operations):
            self._check_space()
        return await self._route.propose(request, lambda channel, options: KvStub(channel).txn(request, **options))

    async def compact(self, request: CompactionRequest) -> CompactionResponse:
        """Discard the history before a revision."""
        if self._guard.protection is not None:  # the nodes read the directory and backups in pages, at one revision
            self._guard.protection.check_operator("compact the history")
        return await self._route.propose(request, lambda channel, options: KvStub(channel).compact(request, **options))

    def _check_size(self, request: RangeRequest) -> None:
        """Reject a range so large that encoding it would stall this node past an election timeout."""
        if request.range_end and not request.count_only and not 0 < request.limit <= _MAX_KEYS:
            count = self._keyspace.versions.count(*bounds(request.key, request.range_end))
            if count > _MAX_KEYS:
                text = f"etcdserver: {count} keys are too many for one response; set a limit of at most {_MAX_KEYS}"
                raise GRPCError(Status.RESOURCE_EXHAUSTED, text)

    def _cost_limits(self) -> CostLimits:
        protection = self._guard.protection
        is_limited = protection is not None and not protection.comes_from_member()
        return OF_CLIENTS if is_limited else OF_ANYONE

    def _check_put(self, request: PutRequest) -> None:
        if self._guard.protection is not None:
            self._guard.protection.check_put(request)

    def _check_deletion(self, request: DeleteRangeRequest) -> None:
        """Reject a deletion of protected keys, or one whose response would have more keys than that of a read may."""
        if self._guard.protection is not None:
            self._guard.protection.check_deletion(request)
        self._guard.check_range_deletion(request.key, request.range_end)
        if request.prev_kv and request.range_end:
            count = self._keyspace.versions.count(*bounds(request.key, request.range_end))
            if count > _MAX_KEYS:
                text = f"etcdserver: {count} keys are too many for one response; delete them without prev_kv"
                raise GRPCError(Status.RESOURCE_EXHAUSTED, text)

    def _check_space(self) -> None:
        if self._keyspace.versions.size > self._max_size:
            raise GRPCError(*NO_SPACE)
        if self._guard.protection is not None and self._guard.protection.is_over_client_quota(self._max_size):
            raise GRPCError(*NO_SPACE)
