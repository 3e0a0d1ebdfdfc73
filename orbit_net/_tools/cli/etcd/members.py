"""``orbit-net members``: list and change the membership of a cluster, and recover from lost members."""

import json as json_format
from pathlib import Path
from typing import Annotated

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._operations.etcd.errors import BAD_URLS
from orbit_net._orbit_node.homes.core import MEMORY, UNKNOWN, names
from orbit_net._orbit_node.node.backup.recovery import BUMP, force_new_cluster
from orbit_net._tools.cli.config_option import ConfigFile
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.backup_files import Bump, as_line, read_shards
from orbit_net._tools.cli.etcd.homes import Homes, Removal, accept_loss_on, ask_homes, find_shards, homes_of, vacate
from orbit_net._tools.cli.etcd.output import print_json
from orbit_net._tools.cli.etcd.session import NEEDS_GROUP, ClusterTarget, any_member, find_member, members_of
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.parameters import Json, Target
from orbit_net.errors import RpcError
from orbit_net.node import NodeConfig
from orbit_net.proto.etcdserverpb import (
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
)
from orbit_net.proto.etcdserverpb.services import ClusterStub
from orbit_net.status import Status

app = typer.Typer(
    no_args_is_help=True,
    help="List, add and remove the members of a cluster or of etcd, and recover from their loss.",
)

_NO_SHARDS = "the cluster has no participants of two-phase commit, and so no shards"

LossBackup = Annotated[
    Path | None, typer.Option(metavar="FILE", help="take the lost participants' states from this backup")
]


@app.command("list")
def show(target: ClusterTarget, *, connection: ConnectionOptions, json: Json = False) -> None:
    """Print each member's ID, state, name, peer URLs and client URLs, and whether it is a learner.

    Example::

        orbit-net members list --plaintext localhost:50051
    """
    answer = anyio.run(_list, target, connection)
    if json:
        print_json(answer)
        return
    for member in answer.members:
        state = "started" if member.name else "unstarted"
        learner = "true" if member.is_learner else "false"
        urls = ",".join(member.peer_ur_ls), ",".join(member.client_ur_ls)
        print(printable(", ".join((f"{member.id:x}", state, member.name, *urls, learner))))


async def _list(target: str, connection: ConnectionOptions) -> MemberListResponse:
    async with any_member(target, connection, needs=NEEDS_GROUP) as channel:
        return await ClusterStub(channel, **connection.for_calls()).member_list(MemberListRequest())


@app.command()
def add(
    target: ClusterTarget,
    url: Annotated[str, typer.Argument(metavar="URL", help="the new member's peer URL: http://host:port")],
    *,
    learner: Annotated[bool, typer.Option("--learner", help="add it as a non-voting learner")] = False,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Add a member.

    Start an orbit_net node first, with an empty folder, and an OrbitNode with node.joins = true. This command waits
    until it has caught up and become a voter. An etcd member is started after this command.

    Example::

        orbit-net members add --plaintext localhost:50051 http://localhost:50054
    """
    answer = anyio.run(_add, target, MemberAddRequest(peer_ur_ls=[url], is_learner=learner), connection)
    if json:
        print_json(answer)
    elif answer.member is not None and answer.header is not None:
        print(f"Member {answer.member.id:x} added to cluster {answer.header.cluster_id:x}")


async def _add(target: str, request: MemberAddRequest, connection: ConnectionOptions) -> MemberAddResponse:
    async with any_member(target, connection, needs=NEEDS_GROUP) as channel:
        try:
            return await ClusterStub(channel, **connection.for_calls()).member_add(request)
        except RpcError as error:
            if (error.status, error.message) == BAD_URLS:
                reason = "the member's URL is invalid: use http://host:port or https://host:port"
                raise RpcError(error.status, reason) from error
            raise


@app.command()
def remove(
    target: ClusterTarget,
    member: Annotated[str, typer.Argument(metavar="MEMBER", help="the member's name or hexadecimal ID")],
    *,
    to: Annotated[
        str | None, typer.Option(metavar="NAME", help="the node that gets its state (default: one with the least)")
    ] = None,
    accept_loss: Annotated[
        bool, typer.Option("--accept-loss", help="it is gone for good, with its participants of two-phase commit")
    ] = False,
    backup: LossBackup = None,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Remove a member. If it stores participants of two-phase commit, move them to another node first.

    If the command is interrupted, run it again.

    Example::

        orbit-net members remove --plaintext localhost:50051 node-4
    """
    if backup is not None and not accept_loss:
        raise CommandError("--backup needs --accept-loss", 2)
    removal = Removal(to, accept_loss, None if backup is None else read_shards(backup))
    answer = anyio.run(_remove, target, member, removal, connection)
    if answer is None:
        print("{}" if json else printable(f"Nothing is left to do for {member} but to delete it from [peers]"))
    elif json:
        print_json(answer[1])
    elif answer[1].header is not None:
        print(f"Member {answer[0]:x} removed from cluster {answer[1].header.cluster_id:x}")


async def _remove(
    target: str, name: str, removal: Removal, connection: ConnectionOptions
) -> tuple[int, MemberRemoveResponse] | None:
    """Return the member's ID and Raft's response; None if there is no member to remove from Raft."""
    async with any_member(target, connection, needs=NEEDS_GROUP) as channel:
        homes = await homes_of(channel, connection)
        members = await members_of(channel, connection) if homes is None or homes.keyspace else []
        sharded = None if homes is None else await find_shards(homes, connection)
        homes = sharded or homes
        name = next((member.name for member in members if name == f"{member.id:x}" and member.name), name)
        node = None if homes is None else homes.find(name)
        if homes is not None and node is not None:
            if sharded is not None:
                await vacate(sharded, node, removal, connection)
            name = node.key if node.namespace == "default" else str(node)
            if all(member.name != name for member in members) and (homes.view.shards_on(node) or not members):
                return None
        elif homes is not None and not members:
            raise CommandError(f"there is no node {name!r}; the nodes are {names(homes.addresses)}")
        member = find_member(members, name)
        stub = ClusterStub(channel, **connection.for_calls())
        return member.id, await stub.member_remove(MemberRemoveRequest(id=member.id))


@app.command()
def homes(target: ClusterTarget, *, connection: ConnectionOptions, json: Json = False) -> None:
    """Print each shard of the transactional state, the node that stores it, and the ID of that node's log.

    Example::

        orbit-net members homes --plaintext localhost:50051
    """

    async def run() -> Homes | None:
        return await find_shards(await ask_homes(target, connection), connection)

    if (found := anyio.run(run)) is None:
        print("[]" if json else _NO_SHARDS)
        return
    rows = [
        {"shard": shard.key, "node": home.node.key, "log": {UNKNOWN: "unknown", MEMORY: "memory"}.get(log, f"{log:x}")}
        for shard, home in sorted(found.view.homes.items())
        for log in [home.log_id]
    ]
    print(json_format.dumps(rows) if json else printable("\n".join(map(as_line, rows)), "\n"))


@app.command("accept-loss")
def accept(target: Target, *, backup: LossBackup = None, connection: ConnectionOptions, json: Json = False) -> None:
    """Make the node at TARGET, which has lost its transaction log, serve its shards again.

    Their participants of two-phase commit start from their initial state, or from their state in --backup. This cannot
    be undone. Durable actors are not affected. If the node has lost nothing, the command does nothing and succeeds.

    Example::

        orbit-net members accept-loss --plaintext localhost:50052 --backup cluster.backup
    """
    saved = None if backup is None else read_shards(backup)

    async def run() -> tuple[str, int, str]:
        first = await ask_homes(target, connection)
        node = first.view.node
        if (sharded := await find_shards(first, connection)) is None:
            return node.key, 0, f"Nothing to do: {_NO_SHARDS}"
        try:
            states = await accept_loss_on(target, sharded, node, saved, connection)
        except RpcError as error:
            if error.status is not Status.NOT_FOUND:
                raise
            return node.key, 0, f"Nothing to do: {error.message}"
        return node.key, states, f"{node.key} serves its shards again, with {states} states from a backup"

    node, states, text = anyio.run(run)
    print(json_format.dumps({"node": node, "states": states}) if json else printable(text))


@app.command("force-new-cluster")
def force(*, config: ConfigFile = None, bump_revision: Bump = BUMP, json: Json = False) -> None:
    """Make a stopped node the only member of a new Raft cluster, after a majority is lost for good.

    Writes that had not reached this node are lost. The other old members must never start again with their Raft logs.

    Example::

        orbit-net members force-new-cluster --config a.toml
    """
    node = NodeConfig.load(config)
    index = force_new_cluster(node, bump=bump_revision)
    text = printable(f"{node.node.name} is the only member of a new cluster, with its log up to index {index}")
    print(json_format.dumps({"node": node.node.name, "index": index}) if json else text)
