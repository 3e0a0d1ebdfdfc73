"""The transport interface of Raft, and the receiver to which a transport delivers messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Iterable

    from anyio.abc import TaskStatus

    from orbit_net._transports.raft.core.messages import (
        AppendEntriesRequest,
        AppendEntriesResponse,
        Message,
        VoteRequest,
        VoteResponse,
    )
    from orbit_net.model import NodeId


@set_module("orbit_net.raft")
class Receiver(Protocol):
    """The interface through which a Raft transport delivers messages and delivery reports to its node.

    None of the methods block. If the receiver has a ``recognition`` attribute, the transport takes from it the cluster
    ID and the security settings with which it authenticates to peers.
    """

    def receive(self, message: Message) -> None:
        """Deliver a message from another node."""
        ...

    def unreachable(self, node: str) -> None:
        """Report that messages or a snapshot for ``node`` were lost."""
        ...

    def snapshot_travels(self, node: str) -> None:
        """Report that a snapshot is still being sent to ``node``.

        After 20 election timeouts without a report, the leader sends the snapshot again.
        """
        ...


class UnaryTransport(Protocol):
    """The three methods of Orbit-RS's ``RaftTransport`` trait."""

    async def send_vote_request(self, target: NodeId, request: VoteRequest, /) -> VoteResponse:
        """Send a vote request and return the response. Raises an :class:`OrbitError` on failure."""
        ...

    async def send_append_entries(self, target: NodeId, request: AppendEntriesRequest, /) -> AppendEntriesResponse:
        """Send an AppendEntries request and return the response. Raises an :class:`OrbitError` on failure."""
        ...

    async def broadcast_heartbeat(
        self, nodes: Iterable[NodeId], request: AppendEntriesRequest, /
    ) -> list[AppendEntriesResponse]:
        """Send one request to several nodes concurrently, and return the responses that arrive."""
        ...


class MessageTransport(Protocol):
    """The methods through which a running node uses its transport."""

    async def run(self, receiver: Receiver, *, task_status: TaskStatus[None]) -> None:
        """Deliver incoming messages until cancelled."""
        ...

    def send(self, message: Message, /) -> None:
        """Send a message without waiting."""
        ...

    def update_node_address(self, node_id: NodeId, address: str, /) -> object:
        """Set a node's address."""
        ...


@set_module("orbit_net.raft")
class RaftTransport(UnaryTransport, Protocol):
    """The interface that sends Raft messages to other nodes. Node names in messages are ``str(NodeId)``.

    :meth:`RaftConsensus.start` uses :meth:`run`, :meth:`send` and :meth:`update_node_address`. A transport may instead
    have only the three methods of Orbit-RS's trait: ``send_vote_request``, ``send_append_entries`` and
    ``broadcast_heartbeat``. Its cluster then has fixed members, and no snapshots or leadership transfers.

    A transport never retries, because Raft resends what still matters. Two methods are optional:
    ``check_address(address)`` raises :class:`~orbit_net.errors.ConfigurationError` for an invalid address before a
    member is added, and ``reaches(node_id)`` returns whether a node's address is known.
    """

    async def run(self, receiver: Receiver, *, task_status: TaskStatus[None]) -> None:
        """Call ``task_status.started()``, then deliver incoming messages to ``receiver`` until cancelled."""
        ...

    def send(self, message: Message, /) -> None:
        """Send to ``message.target``, in order, without waiting; drop what cannot be sent.

        Copy a snapshot's ``data`` before you deliver it, even inside one process. It reads the sender's file, and
        raises :class:`~orbit_net.errors.StorageError` once the sender has compacted its log again.
        """
        ...

    def update_node_address(self, node_id: NodeId, address: str, /) -> object:
        """Set a node's address, with immediate effect. The return value is ignored."""
        ...
