"""Queries the other cluster nodes directly, which works without the actor directory or a Raft majority."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Final, TypeVar

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._orbit_node.node.store.rules import StoreClaim
from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net.errors import OrbitError, RpcError
from orbit_net.model import NodeId, NodeIdConverter, NodeStatus, NodeStatusConverter
from orbit_net.proto.orbit.node import GetReportRequest, GetReportResponse, StoreReport
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.client import Channel


Result = TypeVar("Result")

_TIMEOUT: Final = 2.0
PROGRESS_ONLY: Final = "orbit-progress-only"
"""The metadata key by which a member limits ``GetReport`` to what ``authorize`` may not deny."""


async def get_progress(channel: Channel) -> GetReportResponse:
    """Return a report that has at least a peer's name, phase and position in Raft."""
    return await OperatorServiceStub(channel).get_report(GetReportRequest(), metadata={PROGRESS_ONLY: "true"})


async def peer_progress(parts: NodeParts) -> dict[NodeId, GetReportResponse]:
    """Return the result of :func:`get_progress` for each peer that responds."""
    return await _from_peers(parts, get_progress)


async def peer_statuses(parts: NodeParts) -> dict[NodeId, NodeStatus]:
    """Return the status of each peer that responds, and STOPPED for each that is unavailable."""
    request = ConnectionInfoRequestProto(source=NodeIdConverter.to_proto(parts.node_id))

    async def status(channel: Channel) -> NodeStatus:
        try:
            response = await ConnectionServiceStub(channel).get_connection_info(request)
        except RpcError as error:
            if error.status is Status.UNAVAILABLE:
                return NodeStatus.STOPPED
            raise
        return NodeStatusConverter.from_proto(response.status)

    return await _from_peers(parts, status)


async def peer_reports(parts: NodeParts) -> dict[NodeId, GetReportResponse]:
    """Return the status report of each peer that responds."""
    return await _from_peers(parts, lambda channel: OperatorServiceStub(channel).get_report(GetReportRequest()))


async def store_reports(parts: NodeParts, kept: CallChannels | None = None) -> dict[NodeId, StoreReport]:
    """Return the state store of each peer that responds. It is empty if the peer uses none.

    ``kept`` is from :func:`peer_channels`. Without it, each request has a connection of its own.
    """
    request = GetReportRequest()
    reports = await _from_peers(parts, lambda channel: OperatorServiceStub(channel).get_report(request), kept)
    return {
        node: report.store or StoreReport()
        for node, report in reports.items()
        if (report.node_id, report.namespace) == (node.key, node.namespace)  # its address may have been reused
    }


async def peer_stores(parts: NodeParts) -> dict[str, StoreClaim | None]:
    """Return the claim of each peer that responds, by name; None if it has no store identity."""
    return {
        node.key: StoreClaim(store.identity, store.name, store.recorded, store.serving) if store.identity else None
        for node, store in (await store_reports(parts)).items()
    }


def peer_channels(parts: NodeParts) -> CallChannels:
    """Return channels that stay connected between queries, to be used with ``async with``."""
    return CallChannels(parts.actor_parts.channels)


async def _from_peers(
    parts: NodeParts, call: Callable[[Channel], Awaitable[Result]], kept: CallChannels | None = None
) -> dict[NodeId, Result]:
    factory = parts.actor_parts.channels
    targets = {info.id: info.target for info in parts.directory.nodes}
    targets |= parts.members.addresses()
    targets.pop(parts.node_id, None)
    results: dict[NodeId, Result] = {}

    async def request(peer: NodeId, target: str) -> None:
        with anyio.move_on_after(_TIMEOUT), suppress(OrbitError):
            async with factory.make(target) if kept is None else nullcontext(kept.get(target)) as channel:
                results[peer] = await call(channel)
        if kept is not None and peer not in results:
            kept.drop(target)  # the next attempt connects without a backoff

    if targets:
        await gather(request, list(targets.items()))
    return results
