"""Keeps a node from serving initial states when a move has put its states into another folder.

An empty vote log does not show whether its node is new or has the wrong path. The other nodes know, because a move
records in their folders which vote log has each node's states. So a node that opens a log without states asks the other
hosts of an actor type before it first uses that type. If one of them has recorded another log, the node refuses all
votes and reads until it restarts.

The question is the status query of :mod:`.key_forms`, with the ID of the vote log as its ``log_id``. The objection is
:data:`OTHER_LOG`. A node that does not respond has no objection, so that its outage fails no transactions of other
nodes. Later votes ask it again, but wait for it only while this node has no state and no query to it has timed out.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import start_shared
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._rpc.deadline import binding_deadline
from orbit_net._transports.common.directory.lookup import Lookup
from orbit_net._transports.transactions.core.messages import QueryStatus, StateKind, StatusResponse, TransactionState
from orbit_net._transports.transactions.sending.grpc_transport import messenger_of
from orbit_net._transports.transactions.storage.hosts import Host, read_hosts
from orbit_net._transports.transactions.storage.marks import HOSTS
from orbit_net._transports.transactions.transaction_id import NIL_UUID, TransactionId
from orbit_net.errors import OrbitError, RpcError, StorageError
from orbit_net.model import AddressableReference, NodeId, NoKey
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._transports.transactions.sending.messenger import Messenger
    from orbit_net._transports.transactions.transport import TransactionMessageSender


_TIMEOUT: Final = 1.0
"""Seconds for a query: the most that a hung node delays the first votes of a new node."""
_RETRY_INTERVAL: Final = 10.0
"""Seconds between queries that no vote waits for, so that a node which stays down costs little."""

OTHER_LOG: Final = TransactionState(StateKind.FAILED, "another vote log")
"""The objection. Nodes compare it, so its text is part of the protocol."""

_log = logging.getLogger("orbit_net.transactions")


async def has_other_log(sender: Messenger, node: NodeId, actor_type: str, log_id: int, timeout: float) -> bool:
    """Return whether ``node``, a host of the type, has recorded another log for the sender. Raises as a query does."""
    query = QueryStatus(TransactionId(NIL_UUID, sender.node_id, 0, log_id=log_id))
    deliveries = await sender.query(node, [AddressableReference(actor_type, NoKey())], query, timeout)
    replies = [delivery.reply for delivery in deliveries or ()]  # Orbit-RS gives none
    return any(isinstance(reply, StatusResponse) and reply.state == OTHER_LOG for reply in replies)


class LogCheck:
    """Checks one node's empty vote log with the other nodes, and answers their checks.

    Args:
        node_id: This node's ID.
        sender: Sends the queries. Nothing is asked through a program's own sender.
        tasks: Runs the queries.
        has_states: Returns whether this node has a committed state.
    """

    def __init__(
        self, node_id: NodeId, sender: TransactionMessageSender | None, tasks: TaskOwner, has_states: Callable[[], bool]
    ) -> None:
        self.refusal: str | None = None
        """Why the node must not use its log, once another node has objected."""
        self._node_id = node_id
        self._messenger = messenger_of(sender)
        self._tasks = tasks
        self._has_states = has_states
        self._directory: Path | None = None
        self._log_id = 0
        """The ID of the log to check, or 0 if it needs no check."""
        self._unanswered: dict[str, set[NodeId]] = {}
        """For each actor type that has been used, its other hosts that have not responded."""
        self._queries: dict[tuple[NodeId, str], anyio.Event] = {}
        self._hung: set[NodeId] = set()
        self._retry_at = -inf

    def start(self, directory: Path, log_id: int) -> None:
        """Enable the check for the vote log that has just been recovered from ``directory``.

        With a ``log_id`` of 0, this node only answers the checks of others.
        """
        self._directory = directory
        if self._messenger is not None and not self._has_states():
            self._log_id = log_id

    def is_due(self, actor_type: str) -> bool:
        """Return whether a vote or read must await :meth:`check`, and then respect :attr:`refusal`."""
        if not self._log_id:
            return False
        if self.refusal is not None or actor_type not in self._unanswered:
            return True
        if not self._unanswered[actor_type]:
            return False
        return not self._has_states() or anyio.current_time() >= self._retry_at

    async def check(self, actor_type: str, request_timeout: float = inf) -> None:
        """Ask the other hosts of a type that have not responded. Waits for at most half of the request's time."""
        queries = self._start_queries(actor_type)
        if self._has_states():
            return
        if (deadline := binding_deadline()) is not None:
            request_timeout = min(request_timeout, deadline - anyio.current_time())
        with anyio.move_on_after(min(_TIMEOUT, max(0.0, request_timeout / 2))):
            for node, done in queries.items():
                if node not in self._hung and self.refusal is None:
                    await done.wait()

    async def check_all(self, actor_types: Iterable[str]) -> None:
        """Check several types at once, before the node serves."""
        queries = [self._start_queries(actor_type) for actor_type in actor_types if self.is_due(actor_type)]
        for by_node in queries:
            for done in by_node.values():
                await done.wait()
        # The first vote asks again: the resolver may gain hosts, and a node may accept connections before it serves.
        self._unanswered.clear()
        self._hung.clear()

    def _start_queries(self, actor_type: str) -> dict[NodeId, anyio.Event]:
        """Return an event for the end of each query about a type. Concurrent votes share the queries."""
        if self.refusal is not None:
            return {}
        if actor_type not in self._unanswered:
            self._unanswered[actor_type] = self._other_hosts(actor_type)
        self._retry_at = anyio.current_time() + _RETRY_INTERVAL
        queries = {}
        for node in sorted(self._unanswered[actor_type], key=str):
            if (node, actor_type) not in self._queries:
                self._queries[node, actor_type] = anyio.Event()
                start_shared(self._tasks, self._ask, node, actor_type)
            queries[node] = self._queries[node, actor_type]
        return queries

    def _other_hosts(self, actor_type: str) -> set[NodeId]:
        assert self._messenger is not None
        listed = Lookup(self._messenger.resolver).nodes()
        return {info.id for info in listed if actor_type in info.capabilities.addressable_types} - {self._node_id}

    async def _ask(self, node: NodeId, actor_type: str) -> None:
        assert self._messenger is not None
        try:
            objects = await has_other_log(self._messenger, node, actor_type, self._log_id, _TIMEOUT)
        except BaseException as error:  # noqa: BLE001 - a user's interceptor may raise anything
            reraise_fatal(error)
            if isinstance(error, RpcError) and error.status is Status.DEADLINE_EXCEEDED:
                self._hung.add(node)
            elif not (isinstance(error, OrbitError) and error.retryable):
                self._unanswered[actor_type].discard(node)
        else:
            self._unanswered[actor_type].discard(node)
            if objects:
                self._refuse(node)
        finally:
            self._queries.pop((node, actor_type)).set()

    def _refuse(self, node: NodeId) -> None:
        if self.refusal is not None:
            return
        self.refusal = (
            f"{self._node_id} has opened an empty vote log, but move_states() has put its states into another folder. "
            f"Restart it with the folder that votes/{HOSTS} of {node} names. If that folder is lost, delete this file "
            "on all nodes first"
        )
        _log.error("the check of the vote log %s failed: %s", self._directory, self.refusal)

    async def objects_to(self, node: NodeId, log_id: int) -> bool:
        """Return whether the last move has left the states of ``node`` in a vote log other than ``log_id``."""
        if self._directory is not None:
            with suppress(StorageError):  # the next move reports an unreadable file
                hosts = await run_to_completion(read_hosts, self._directory)  # not cached: an operator may delete it
                return hosts.get(str(node), Host()).log_id not in (0, log_id)
        return False

    def __repr__(self) -> str:
        return f"<LogCheck of {self._node_id}, {len(self._queries)} queries>"
