"""The query by which a ``TransactionNode`` of 0.12.0 checks its empty vote log. Later nodes send claims instead.

It is the status query of :mod:`.key_forms`, with the ID of the vote log as its ``log_id``. A node that has recorded
another log for the sender responds with :data:`OTHER_LOG`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._transports.transactions.core.messages import QueryStatus, StateKind, StatusResponse, TransactionState
from orbit_net._transports.transactions.storage.hosts import Host, read_hosts
from orbit_net._transports.transactions.transaction_id import NIL_UUID, TransactionId
from orbit_net.errors import StorageError
from orbit_net.model import AddressableReference, NoKey

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._transports.transactions.sending.messenger import Messenger
    from orbit_net.model import NodeId

OTHER_LOG: Final = TransactionState(StateKind.FAILED, "another vote log")
"""The objection. Nodes compare it, so its text is part of the protocol."""


async def has_other_log(sender: Messenger, node: NodeId, actor_type: str, log_id: int, timeout: float) -> bool:
    """Return whether ``node``, a host of the type, has recorded another log for the sender. Raises as a query does."""
    query = QueryStatus(TransactionId(NIL_UUID, sender.node_id, 0, log_id=log_id))
    deliveries = await sender.query(node, [AddressableReference(actor_type, NoKey())], query, timeout)
    replies = [delivery.reply for delivery in deliveries or ()]  # Orbit-RS gives none
    return any(isinstance(reply, StatusResponse) and reply.state == OTHER_LOG for reply in replies)


async def records_other_log(directory: Path | None, node: NodeId, log_id: int) -> bool:
    """Return whether the record beside the vote log in ``directory`` has another log than ``log_id`` for ``node``."""
    if directory is not None:
        with suppress(StorageError):  # a claim or a move reports an unreadable file
            hosts = await run_to_completion(read_hosts, directory)  # not cached: an operator may delete it
            return hosts.get(str(node), Host()).log_id not in (0, log_id)
    return False
