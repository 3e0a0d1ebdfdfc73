"""Finds the ``EmbeddedNode`` instances that take part in a backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._tools.cli.etcd.homes import response_of
from orbit_net._tools.cli.etcd.session import any_member
from orbit_net._tools.cli.failure import CommandError
from orbit_net.errors import RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import BackupRequest

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._tools.cli.connection import ConnectionOptions
    from orbit_net.proto.orbit.node import EmbeddedLayout, GetHomesResponse


async def embedded_requests(first: GetHomesResponse, connection: ConnectionOptions) -> dict[str, BackupRequest]:
    """Return the first request for each address. Raises :class:`CommandError` if the backup would be incomplete."""
    running: dict[str, tuple[GetHomesResponse, EmbeddedLayout]] = {}
    reasons = {}
    for name, address in sorted(first.addresses.items()):
        try:
            running[name] = await _ask(name, address, connection)
        except CommandError as error:
            reasons[name] = str(error)
    assert first.embedded is not None
    layouts = [first.embedded, *(layout for _, layout in running.values())]
    for name in sorted({first.embedded.node, *(host for layout in layouts for host in layout.hosts)} - running.keys()):
        reason = reasons.get(name, "the target does not list it among its peers")
        raise CommandError(
            f"a backup needs its target and every host of participants, but {_key(name)} fails: {reason}"
        )
    source = first.embedded.node
    if any(layout.has_group for layout in layouts):
        source = _ready_voter({name: response for name, (response, _) in running.items()})
    return {first.addresses[name]: BackupRequest(raft=name == source) for name in running}


async def _ask(name: str, address: str, connection: ConnectionOptions) -> tuple[GetHomesResponse, EmbeddedLayout]:
    try:
        async with any_member(address, connection) as channel:
            response = await response_of(channel, connection)
    except RpcError as error:
        if not error.retryable:
            raise
        raise CommandError(str(error)) from error
    if response is None or response.embedded is None:
        raise CommandError(f"{address} is no EmbeddedNode")
    if response.embedded.node != name:
        raise CommandError(f"{address} is the node {_key(response.embedded.node)}")
    return response, response.embedded


def _ready_voter(running: Mapping[str, GetHomesResponse]) -> str:
    members = {name: response.problem for name, response in running.items() if response.raft}
    for name, problem in members.items():
        if not problem:
            return name
    reasons = "; ".join(f"{_key(name)}: {problem}" for name, problem in members.items()) or "none responds"
    raise CommandError(f"a backup needs a member of the Raft group that is ready ({reasons})")


def _key(name: str) -> str:
    return NodeId.parse(name).key
