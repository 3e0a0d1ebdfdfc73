"""Carries a query about the outcome of ``apply`` to a peer.

Each query has an ``Exchange`` stream of its own, so that a failed one does not interrupt the replication.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._transports.raft.convert import outcome_query_to_proto, outcome_report_from_proto
from orbit_net.errors import DecodeError, NodeNotFound, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._transports.raft.applying.outcome_exchange import OutcomeExchange
    from orbit_net._transports.raft.core.outcomes import OutcomeQuery, OutcomeReport
    from orbit_net.proto.orbit.consensus.services import RaftConsensusStub

_log: Final = logging.getLogger("orbit_net.raft")

_REFUSALS: Final = (Status.UNIMPLEMENTED, Status.PERMISSION_DENIED, Status.UNAUTHENTICATED)


async def query_outcome(
    make_stub: Callable[[], RaftConsensusStub],
    query: OutcomeQuery,
    metadata: Mapping[str, str],
    exchange: OutcomeExchange,
) -> None:
    """Send ``query``, and pass its response or failure to ``exchange``."""
    try:
        report = await _call(make_stub(), query, metadata, exchange.timeout)
    except BaseException as error:  # noqa: BLE001 - a user's interceptor may raise anything
        reraise_fatal(error)
        _log.debug("failed to query %s about Raft entry %d: %r", query.target, query.index, error)
        is_refusal = isinstance(error, NodeNotFound) or (isinstance(error, RpcError) and error.status in _REFUSALS)
        exchange.link_failed(query, is_refusal=is_refusal)
    else:
        exchange.receive(report)


async def _call(
    stub: RaftConsensusStub, query: OutcomeQuery, metadata: Mapping[str, str], timeout: float
) -> OutcomeReport:
    async with stub.exchange(metadata=metadata, timeout=timeout) as stream:
        await stream.send_message(outcome_query_to_proto(query))
        response = await stream.recv_message()
        if response is not None:
            await stream.end()
            await stream.recv_message()
    if response is None:
        raise DecodeError(f"{query.target} has ended the stream without a report")
    return outcome_report_from_proto(response, query.target)
