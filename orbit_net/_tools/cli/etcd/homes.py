"""Command-line helpers that find which cluster node stores each shard of the actors' transactional state.

They also move the shards off a node that is being removed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from orbit_net._operations.backup.parts import encode_states
from orbit_net._orbit_node.homes.core import names, shards_of
from orbit_net._orbit_node.homes.encoding import view_from_proto
from orbit_net._tools.cli.etcd.session import any_member
from orbit_net._tools.cli.failure import CommandError, print_lines
from orbit_net.errors import RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import AcceptLossRequest, GetHomesRequest, HandOverRequest
from orbit_net.proto.orbit.node.services import HomesServiceStub
from orbit_net.status import Status
from orbit_net.transactions import Stored

if TYPE_CHECKING:
    from orbit_net._orbit_node.homes.core import View
    from orbit_net._orbit_node.node.backup.content import Backup
    from orbit_net._tools.cli.connection import ConnectionOptions
    from orbit_net.client import Channel
    from orbit_net.proto.orbit.node import GetHomesResponse


_ANSWER = 10.0
"""Seconds in which a node has to report its homes."""


@dataclass(frozen=True, slots=True)
class Homes:
    """One node's ``GetHomesResponse``."""

    view: View
    addresses: dict[NodeId, str]
    transactional: bool
    raft: bool
    keyspace: bool
    problem: str

    @property
    def sharded(self) -> bool:
        """Whether the node has or is founding shards. Otherwise its view only repeats its ``[peers]``."""
        return self.transactional or self.view.recorded

    def find(self, name: str) -> NodeId | None:
        """Return the node or the home with this name."""
        nodes = {*self.addresses, *(home.node for home in self.view.homes.values())}
        return next((node for node in nodes if name in (node.key, str(node))), None)


class Removal(NamedTuple):
    """The options of ``members remove``."""

    to: str | None
    accept_loss: bool
    backup: Backup | None


async def response_of(channel: Channel, connection: ConnectionOptions) -> GetHomesResponse | None:
    """Return a node's response to ``GetHomes``; None for a server that lacks the method, such as etcd."""
    try:
        return await HomesServiceStub(channel, **connection.for_calls()).get_homes(GetHomesRequest(), timeout=_ANSWER)
    except RpcError as error:
        if error.status is Status.UNIMPLEMENTED:
            return None
        raise


async def homes_of(channel: Channel, connection: ConnectionOptions) -> Homes | None:
    """Return a node's homes; None for a server that is no ``OrbitNode``."""
    answer = await response_of(channel, connection)
    if answer is None or answer.embedded is not None:
        return None
    addresses = {NodeId.parse(name): address for name, address in answer.addresses.items()}
    view = view_from_proto(answer.view)
    return Homes(view, addresses, answer.transactional, answer.raft, answer.keyspace, answer.problem)


async def ask_homes(target: str, connection: ConnectionOptions) -> Homes:
    """Return the homes of the first target that can be reached. Raises :class:`CommandError`."""
    async with any_member(target, connection) as channel:
        homes = await homes_of(channel, connection)
    if homes is None:
        raise CommandError(
            f"{target} does not record the locations of transactional state: this command needs an OrbitNode"
        )
    return homes


async def survey(first: Homes, connection: ConnectionOptions, *, strict: bool = True) -> dict[NodeId, Homes]:
    """Return the homes of each node that answers.

    If ``strict``, raise :class:`CommandError` for one that records none.
    """
    found: dict[NodeId, Homes] = {}
    for node, address in sorted(first.addresses.items()):
        try:
            async with any_member(address, connection) as channel:
                homes = await homes_of(channel, connection)
        except CommandError:
            continue
        except RpcError as error:
            if error.retryable:
                continue
            raise
        if homes is None and strict:
            raise CommandError(f"{node.key} does not record the locations of transactional state: it is no OrbitNode")
        if homes is not None and homes.view.node == node:
            found[node] = homes
    return found


async def find_shards(first: Homes, connection: ConnectionOptions) -> Homes | None:
    """Return the homes of a node that knows the shards; None if the cluster has never had a participant."""
    if first.sharded:
        return first
    running = await survey(first, connection, strict=False)
    return next((homes for homes in running.values() if homes.sharded), None)


async def vacate(first: Homes, node: NodeId, removal: Removal, connection: ConnectionOptions) -> None:
    """Move the shards of ``node`` to another node, or give them up.

    Raises :class:`CommandError` and :class:`RpcError`.
    """
    running = await survey(first, connection, strict=bool(first.view.shards_on(node)))
    latest = running.get(node, first)
    shards = latest.view.shards_on(node)
    if node in running and removal.accept_loss and shards:
        raise CommandError(
            f"{node.key} is running: remove it without --accept-loss, after 'orbit-net members accept-loss' if it has "
            "lost its log"
        )
    if node not in running and not shards:
        return
    if node not in running and not removal.accept_loss:
        raise CommandError(
            f"{node.key} stores transactional state shard {names(shards)} and does not answer: "
            "start it and repeat the command, or add "
            "--accept-loss if its data is gone for good"
        )
    receiver = _receiver(first, running, node, removal.to) if shards else node
    if node in running:
        async with any_member(first.addresses[node], connection) as channel:
            stub = HomesServiceStub(channel, **connection.for_calls())
            view = view_from_proto(await stub.hand_over(HandOverRequest(to=str(receiver))))
        moved = names({view.homes[shard].node for shard in shards})
        print_lines([f"Shard {names(shards)} moved from {node.key} to {moved}"] if shards else [])
    else:
        states = await accept_loss_on(first.addresses[receiver], first, node, removal.backup, connection)
        print_lines([f"Shard {names(shards)} restarts on {receiver.key}, with {states} states from a backup"])


def _receiver(first: Homes, running: dict[NodeId, Homes], node: NodeId, name: str | None) -> NodeId:
    """Return the named node, or else one with the fewest shards, if it can take over from ``node``."""
    obstacles = {}
    for other in first.addresses.keys() - {node}:
        unaware = [each for each, homes in running.items() if other not in homes.addresses]
        if other not in running:
            obstacles[other] = f"{other.key} does not answer"
        elif unaware:
            obstacles[other] = f"{other.key} is missing from [peers] of {names(unaware)}"
        else:
            obstacles[other] = running[other].problem
    if name is not None:
        obstacles = {other: obstacle for other, obstacle in obstacles.items() if other == first.find(name)}
    able = [other for other, obstacle in obstacles.items() if not obstacle]
    if not able:
        reasons = "; ".join(sorted(obstacles.values())) or f"there is no other node{f' {name!r}' if name else ''}"
        raise CommandError(f"no node can take over the transactional state of {node.key}: {reasons}")
    return min(able, key=lambda other: (len(first.view.shards_on(other)), other))


async def accept_loss_on(
    target: str, homes: Homes, node: NodeId, backup: Backup | None, connection: ConnectionOptions
) -> int:
    """Make ``target`` the home of the lost shards of ``node``; return how many states it got from ``backup``."""
    shards, lost = homes.view.homes.keys(), homes.view.shards_on(node)
    if backup is not None and not backup.unsharded and backup.shards != shards:
        raise CommandError(f"the backup has the shards [{names(backup.shards)}], but the cluster has [{names(shards)}]")
    states = {
        actor: state
        for section in (backup.sections if backup is not None else ())
        for actor, state in section.states.items()
        if shards_of(actor, shards) & section.shards & lost
    }
    requests = [AcceptLossRequest(node=str(node))]
    requests += [AcceptLossRequest(records=chunk) for chunk in encode_states(Stored(states))]
    async with any_member(target, connection) as channel:
        await HomesServiceStub(channel, **connection.for_calls()).accept_loss(requests)
    return len(states)
