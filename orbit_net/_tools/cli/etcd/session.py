"""Connects ``orbit-net`` commands to a member, or the leader, of an etcd-compatible cluster."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Annotated, Any, Final

import anyio
import typer

from orbit_net._tools.cli.connection import connect, open_channel
from orbit_net._tools.cli.failure import RPC_STATUS, CommandError
from orbit_net._transports.common.silence import PeerKind
from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import MemberListRequest, StatusRequest
from orbit_net.proto.etcdserverpb.services import ClusterStub, MaintenanceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit_net._tools.cli.connection import ConnectionOptions
    from orbit_net.client import Channel
    from orbit_net.proto.etcdserverpb import Member, StatusResponse

_ELECTION_WAIT: Final = 3.0
"""Seconds to wait for a leader. With etcd's defaults, an election starts within 2 s."""
_POLL: Final = 0.05
"""Seconds between requests during that wait. An undisputed election takes only a few round trips."""

NEEDS_GROUP: Final = (
    "it needs an EmbeddedNode that is a member of a Raft group, an OrbitNode with the key space, or etcd"
)
"""The requirement in the errors of ``members`` and ``move-leader``."""

ClusterTarget = Annotated[
    str, typer.Argument(metavar="TARGET", help="A member, or a comma-separated list to try in order.")
]
"""The parameter type for a cluster's comma-separated targets."""


@asynccontextmanager
async def any_member(
    targets: str, connection: ConnectionOptions, *, needs: str | None = None, **more: Any
) -> AsyncIterator[Channel]:
    """Yield a channel to the first reachable one of ``targets``. Raises :class:`CommandError` if there is none.

    ``needs`` says which servers have the methods that the block calls, for the error if this one does not.
    """
    reasons = []
    for target in filter(None, targets.split(",")):
        async with open_channel(target, connection, peer=PeerKind.ETCD, **more) as channel:
            try:
                await connect(channel)
            except CommandError as error:
                reasons.append(str(error))
                continue
            try:
                yield channel
            except RpcError as error:
                if needs is None or error.status is not Status.UNIMPLEMENTED:
                    raise
                text = f"{target} does not serve this command: {needs} ({error.message})"
                raise CommandError(text, RPC_STATUS + error.status.value) from None
            return
    raise CommandError("; ".join(reasons) or "TARGET names no member")


async def members_of(channel: Channel, connection: ConnectionOptions) -> list[Member]:
    """Return the members of the cluster."""
    return (await ClusterStub(channel, **connection.for_calls()).member_list(MemberListRequest())).members


async def _status_with_leader(member: MaintenanceStub) -> StatusResponse:
    """Return the member's status, after the end of an election if one is running."""
    deadline = anyio.current_time() + _ELECTION_WAIT
    while True:
        status = await member.status(StatusRequest())
        if status.leader:
            return status
        if anyio.current_time() >= deadline:
            raise CommandError("the cluster has no leader now")
        await anyio.sleep(_POLL)


@asynccontextmanager
async def leader(channel: Channel, connection: ConnectionOptions) -> AsyncIterator[tuple[Channel, int]]:
    """Yield a channel to the cluster's leader, and the leader's member ID."""
    status = await _status_with_leader(MaintenanceStub(channel, **connection.for_calls()))
    if status.header is not None and status.header.member_id == status.leader:
        yield channel, status.leader
        return
    members = await members_of(channel, connection)
    targets = [
        url.partition("://")[2] for member in members if member.id == status.leader for url in member.client_ur_ls
    ]
    async with any_member(",".join(targets), connection) as found:
        yield found, status.leader


def find_member(members: list[Member], name: str) -> Member:
    """Return the member with this name or hexadecimal ID. Raises :class:`CommandError` if there is none."""
    for member in members:
        if name in (member.name, f"{member.id:x}"):
            return member
    known = ", ".join(f"{one.name} ({one.id:x})" for one in members)
    raise CommandError(f"there is no member {name!r}; the members are {known}")
