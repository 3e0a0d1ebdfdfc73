"""The etcd service ``etcdserverpb.Lease``, for keys that expire unless their lease is renewed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import LEASE_TOO_LONG, TIMED_OUT
from orbit_net._orbit_node.keyspace.services.guard import Guarded
from orbit_net._rpc.server.call import outside_stream_limit
from orbit_net.proto.etcdserverpb import (
    LeaseGrantRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseStatus,
    LeaseTimeToLiveResponse,
    ResponseHeader,
)
from orbit_net.proto.etcdserverpb.services import LeaseBase, LeaseStub

if TYPE_CHECKING:
    from random import Random

    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
    from orbit_net._orbit_node.keyspace.lessor import Lessor
    from orbit_net._orbit_node.keyspace.services.guard import Guard
    from orbit_net.client import CallOptions, Channel
    from orbit_net.proto.etcdserverpb import (
        LeaseGrantResponse,
        LeaseKeepAliveRequest,
        LeaseLeasesRequest,
        LeaseRevokeRequest,
        LeaseRevokeResponse,
        LeaseTimeToLiveRequest,
    )
    from orbit_net.server import ServerStream


_MAX_TTL: Final = 9_000_000_000
"""Maximum TTL of a lease in seconds, as in etcd."""


class LeaseService(Guarded, LeaseBase):
    """Grants, renews, revokes and lists leases. On the leader, ``lessor`` tracks their expiry."""

    def __init__(
        self,
        guard: Guard,
        keyspace: Keyspace,
        route: KeyspaceRoute,
        members: MemberList,
        lessor: Lessor,
        *,
        least: int,
        random: Random,
    ) -> None:
        super().__init__(guard)
        self._keyspace = keyspace
        self._route = route
        self._members = members
        self._lessor = lessor
        self._least = least
        self._random = random

    async def lease_grant(self, request: LeaseGrantRequest) -> LeaseGrantResponse:
        """Create a lease, with a random ID if the request has none."""
        if request.ttl > _MAX_TTL:
            raise GRPCError(*LEASE_TOO_LONG)
        self._check(request.id)
        # Choose the ID before proposing, because applying a command must be deterministic.
        number = request.id or self._new_id()
        request = LeaseGrantRequest(ttl=max(request.ttl, self._least), id=number)
        return await self._route.propose(
            request, lambda channel, options: LeaseStub(channel).lease_grant(request, **options)
        )

    def _new_id(self) -> int:
        protection = self._guard.protection
        reserved = None if protection is None else protection.reserved_lease(self._random)
        return reserved or 1 + self._random.getrandbits(62)

    def _check(self, lease: int) -> None:
        if self._guard.protection is not None:
            self._guard.protection.check_lease(lease)

    async def lease_revoke(self, request: LeaseRevokeRequest) -> LeaseRevokeResponse:
        """Revoke a lease and delete its keys."""
        self._guard.before_revoke(request.id)
        self._check(request.id)
        return await self._route.propose(
            request, lambda channel, options: LeaseStub(channel).lease_revoke(request, **options)
        )

    async def lease_keep_alive(self, stream: ServerStream[LeaseKeepAliveRequest, LeaseKeepAliveResponse]) -> None:
        """Renew a lease for each request on the stream."""
        with outside_stream_limit(stream):
            async for request in stream:
                self._check(request.id)  # renewing a dead node's lease would keep its actors from moving
                await stream.send_message(await self._keep_alive(request))

    async def _keep_alive(self, request: LeaseKeepAliveRequest) -> LeaseKeepAliveResponse:
        async def here() -> LeaseKeepAliveResponse:
            seconds = await self._lessor.renew(request.id)
            return LeaseKeepAliveResponse(header=self._header(), id=request.id, ttl=seconds)

        async def there(channel: Channel, options: CallOptions) -> LeaseKeepAliveResponse:
            async with LeaseStub(channel).lease_keep_alive([request], **options) as stream:
                answers = [answer async for answer in stream]
            if not answers:
                raise GRPCError(*TIMED_OUT)
            return answers[0]

        return await self._route.lead(here, there)

    async def lease_time_to_live(self, request: LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse:
        """Return a lease's remaining TTL."""

        async def here() -> LeaseTimeToLiveResponse:
            remaining = await self._lessor.remaining(request.id)
            await self._route.wait_consistent()
            answer = LeaseTimeToLiveResponse(header=self._header(), id=request.id, ttl=-1)
            leases = self._keyspace.leases
            if remaining is not None and request.id in leases.seconds:
                answer.ttl, answer.granted_ttl = remaining, leases.seconds[request.id]
                answer.keys = list(leases.keys(request.id)) if request.keys else []
            return answer

        return await self._route.lead(
            here, lambda channel, options: LeaseStub(channel).lease_time_to_live(request, **options)
        )

    async def lease_leases(self, request: LeaseLeasesRequest) -> LeaseLeasesResponse:
        """List the leases."""

        def read() -> LeaseLeasesResponse:
            leases = [LeaseStatus(id=lease) for lease in sorted(self._keyspace.leases.seconds)]
            return LeaseLeasesResponse(header=self._header(), leases=leases)

        return await self._route.read(
            read, lambda channel, options: LeaseStub(channel).lease_leases(request, **options)
        )

    def _header(self) -> ResponseHeader:
        return self._members.header(self._keyspace.revision)
