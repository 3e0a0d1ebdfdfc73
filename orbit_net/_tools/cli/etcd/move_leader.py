"""``orbit-net move-leader``: transfer Raft leadership to another member."""

from typing import Annotated

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.output import print_json
from orbit_net._tools.cli.etcd.session import NEEDS_GROUP, ClusterTarget, any_member, find_member, leader, members_of
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import MoveLeaderRequest, MoveLeaderResponse
from orbit_net.proto.etcdserverpb.services import MaintenanceStub
from orbit_net.status import Status


def run(
    target: ClusterTarget,
    member: Annotated[str, typer.Argument(metavar="MEMBER", help="the member's name or hexadecimal ID")],
    *,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Transfer Raft leadership to another member, for example before restarting the leader.

    TARGET is any member; the command finds the leader.

    Example::

        orbit-net move-leader --plaintext localhost:50051 node-2
    """
    before, after, answer = anyio.run(_move, target, member, connection)
    if json:
        print_json(answer)
    else:
        print(printable(f"Leadership transferred from {before} to {after}"))


async def _move(target: str, name: str, connection: ConnectionOptions) -> tuple[str, str, MoveLeaderResponse]:
    async with any_member(target, connection, needs=NEEDS_GROUP) as channel:
        members = await members_of(channel, connection)
        member = find_member(members, name)
        async with leader(channel, connection) as (leading, before):
            request = MoveLeaderRequest(target_id=member.id)
            try:
                answer = await MaintenanceStub(leading, **connection.for_calls()).move_leader(request)
            except RpcError as error:
                if leading is channel or error.status is not Status.PERMISSION_DENIED:
                    raise
                # TARGET may be the node on this machine. Unlike etcd, it forwards the request to the leader.
                answer = await MaintenanceStub(channel, **connection.for_calls()).move_leader(request)
            names = {each.id: each.name for each in members}
            return names.get(before) or f"{before:x}", member.name, answer
