"""Runs Raft over the three methods of Orbit-RS's ``RaftTransport`` trait, with one call for each request.

Calls run concurrently, so a slow peer delays no other, and a slow disk no heartbeat. For the same reason each
``broadcast_heartbeat`` goes to one node. A response therefore always belongs to a known request, which is what
ReadIndex and the match index rely on. :mod:`.basic_messages` deals with transports that drop fields.

Snapshots and TimeoutNow have no such method. So the node keeps its whole log, and refuses to change members or to
transfer leadership.

A program's transport with only Orbit-RS's three methods must allow for this:

- Up to 64 calls for each peer run concurrently.
- A call is cancelled after 10 s, plus 1 s for each 10 kB of commands.
- Each ``broadcast_heartbeat`` names only one node.
- A response must belong to its request, and name the target as its sender. Any other is logged and ignored.
- Commands are always JSON, as UTF-8 bytes, or empty for the entry that starts a term.
- Stored addresses are unused: the transport finds the nodes.

If it carries only Orbit-RS's fields, a pre-vote arrives as a real vote request, and can raise the term while there is
no leader. An entry with a membership is not sent then, so a follower that needs it stays behind, and an error is
logged.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import start_shared
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.contracts import Method, implements, is_written
from orbit_net._base.log.rate_limit import OUTAGE, KeyedLogRateLimiter, LogRateLimiter
from orbit_net._base.validation import shown
from orbit_net._transports.raft.convert import node_name
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    InstallSnapshot,
    VoteRequest,
    VoteResponse,
)
from orbit_net._transports.raft.peer_auth import is_from_other_cluster
from orbit_net._transports.raft.sending.basic_messages import PeerLink
from orbit_net.errors import DecodeError, NetworkError, OrbitError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from anyio.abc import TaskGroup, TaskStatus

    from orbit_net._transports.raft.core.messages import Message
    from orbit_net._transports.raft.peer_auth import PeerAuthenticator
    from orbit_net._transports.raft.sending.basic_messages import Request, Response
    from orbit_net._transports.raft.transport import Receiver, UnaryTransport

_log: Final = logging.getLogger("orbit_net.raft")

CALLS: Final = (
    Method("send_vote_request", ("target", "request"), is_plain=False),
    Method("send_append_entries", ("target", "request"), is_plain=False),
    Method("broadcast_heartbeat", ("nodes", "request"), is_plain=False),
)

calling_node: Final[ContextVar[PeerAuthenticator | None]] = ContextVar("orbit_net_raft_node", default=None)
"""The node for which a call is made, so that a ``GrpcRaftTransport`` inside the transport presents its cluster ID."""

_TIMEOUT: Final = 10.0
"""Seconds after which a call is cancelled, as by default in ``GrpcRaftTransport``."""
_MAX_CALLS: Final = 64
"""Maximum open calls to one peer: three seconds of heartbeats at the default interval."""
_RESEND: Final = 1.0
"""Seconds before entries are sent again while their call is open. Heartbeats overtake a large batch on a slow link, so
the leader takes it for lost.
"""
_SLOW_LINK: Final = 10_000
"""Bytes per second. A call shows no progress, so both times above grow by what its entries take at this rate. A lower
rate would let a call that hangs hold up its follower for longer: a megabyte already does so for 100 s.
"""


def transfer_time(request: Request) -> float:
    """Return the seconds that the entries of a request take on a slow link."""
    if isinstance(request, VoteRequest):
        return 0.0
    return sum(len(entry.command) for entry in request.entries) / _SLOW_LINK


@dataclass
class _Peer:
    """The state of the calls to one node."""

    link: PeerLink = field(default_factory=PeerLink)
    calls: dict[anyio.CancelScope, tuple[Request, float]] = field(default_factory=dict)
    """The open calls, oldest first, with their requests and the times by which those should have arrived."""
    outage_logs: defaultdict[str, LogRateLimiter] = field(
        default_factory=lambda: defaultdict(LogRateLimiter.for_connections)
    )
    """One for each method, so that heartbeats that succeed do not hide entries that fail."""

    def is_sending(self, request: AppendEntriesRequest, since: float) -> bool:
        """Return whether a call that is due after ``since`` carries entries from the same index."""
        return any(
            isinstance(sent, AppendEntriesRequest)
            and sent.entries
            and (sent.term, sent.prev_log_index) == (request.term, request.prev_log_index)
            and due > since
            for sent, due in self.calls.values()
        )


class CallSender:
    """Gives ``run`` and ``send`` to a transport that has only the three methods, and finds the nodes by itself."""

    _receiver: Receiver

    def __init__(self, transport: UnaryTransport) -> None:
        implements("transport", transport, "a RaftTransport", CALLS)
        self._transport = transport
        self._recognition: PeerAuthenticator | None = None
        self._tasks: TaskGroup | None = None
        self._peers: defaultdict[str, _Peer] = defaultdict(_Peer)
        self._error_log = KeyedLogRateLimiter()
        self._refusal_log = KeyedLogRateLimiter(OUTAGE)

    async def run(self, receiver: Receiver, *, task_status: TaskStatus[None]) -> None:
        """Run the calls, and pass their responses to ``receiver``, until cancelled."""
        self._receiver = receiver
        self._recognition = getattr(receiver, "recognition", None)
        async with anyio.create_task_group() as self._tasks:
            task_status.started()
            try:
                await anyio.Event().wait()
            finally:
                self._tasks = None

    def update_node_address(self, node_id: NodeId, address: str) -> None:
        """Do nothing."""

    def send(self, message: Message) -> None:
        """Start the call for a message, or drop it. Raft repeats what still matters."""
        if self._tasks is None:
            return
        if not isinstance(message, VoteRequest | AppendEntriesRequest):
            self._refuse(message)
            return
        peer, now = self._peers[message.target], anyio.current_time()
        if isinstance(message, AppendEntriesRequest) and message.entries:
            if peer.is_sending(message, now - _RESEND):
                return
            if not peer.link.is_complete and any(entry.membership for entry in message.entries):
                if peer.link.is_basic:  # otherwise the next heartbeat shows which it is
                    self._refuse(message)
                return
        if len(peer.calls) >= _MAX_CALLS:
            # The newest makes way: the older ones may be about to succeed, or may all hang although the peer is back.
            newest, _ = peer.calls.popitem()
            newest.cancel()
        scope = anyio.CancelScope()
        transfer = transfer_time(message)
        peer.calls[scope] = message, now + transfer
        start_shared(self._tasks, self._run_call, peer, message, scope, _TIMEOUT + transfer)

    async def _run_call(self, peer: _Peer, request: Request, scope: anyio.CancelScope, timeout: float) -> None:
        calling_node.set(self._recognition)
        with scope:
            try:
                with anyio.fail_after(timeout):
                    response = await peer.link.exchange(request, self._call)
            except BaseException as error:  # noqa: BLE001 - a user's transport may raise anything
                reraise_fatal(error)
                self._report_failure(peer, request, error)
            else:
                peer.outage_logs[_method_for(request)].reset()
                if self._recognition is not None:
                    self._recognition.report_cluster(request.target, foreign=False)
                self._receiver.receive(response)
            finally:
                peer.calls.pop(scope, None)

    async def _call(self, request: Request) -> Response:
        """Call the method for ``request``, and return its response if that comes from the request's target."""
        target = NodeId.parse(request.target)
        responses: list[Response]
        if isinstance(request, VoteRequest):
            responses = [await self._transport.send_vote_request(target, request)]
        elif request.entries:
            responses = [await self._transport.send_append_entries(target, request)]
        else:
            responses = [*await self._transport.broadcast_heartbeat([target], request)]
        if not responses:
            raise NetworkError("broadcast_heartbeat() returned no response")
        expected = VoteResponse if isinstance(request, VoteRequest) else AppendEntriesResponse
        for response in responses:
            if not isinstance(response, expected):
                raise TypeError(f"{_method_for(request)}() returned {type(response).__name__}, not {expected.__name__}")
            if response.sender and node_name(str(response.sender)) == request.target:
                return response
        sender = responses[0].sender or "an unnamed node"
        raise DecodeError(f"expected a Raft response from {request.target}, got one from {sender}")

    def _report_failure(self, peer: _Peer, request: Request, error: BaseException) -> None:
        now, method = anyio.current_time(), _method_for(request)
        is_away = isinstance(error, OrbitError | GRPCError | OSError)
        level = peer.outage_logs[method].level(now) if is_away else self._error_log.level(method, now, logging.ERROR)
        text = "%s cannot reach Raft peer %s through %s(), retrying: %s"
        values = request.sender, request.target, method, shown(error)
        extra = {"node": request.sender, "peer": request.target}
        _log.log(level, text, *values, exc_info=None if is_away else error, extra=extra)
        if self._recognition is not None and is_from_other_cluster(error):
            self._recognition.report_cluster(request.target, foreign=True)
        # A new cluster waits for this report. A leader would react by sending again, without a pause; its heartbeats
        # find lost entries anyway.
        if isinstance(request, VoteRequest) and peer.link.leader_term < request.term:
            self._receiver.unreachable(request.target)

    def _refuse(self, message: Message) -> None:
        """Log a message that is needed only because the log was written with another transport."""
        if isinstance(message, InstallSnapshot | AppendEntriesRequest):
            _log.log(
                self._refusal_log.level(message.target, anyio.current_time(), logging.ERROR),
                "%s cannot catch up: it needs %s, which the Raft transport %r cannot carry; use a transport with run() "
                "and send(), such as GrpcRaftTransport",
                message.target,
                "a snapshot" if isinstance(message, InstallSnapshot) else "an entry with a membership",
                self._transport,
            )

    def __repr__(self) -> str:
        return repr(self._transport)


def _method_for(request: Request) -> str:
    if isinstance(request, VoteRequest):
        return "send_vote_request"
    return "send_append_entries" if request.entries else "broadcast_heartbeat"


def has_only_calls(transport: object) -> bool:
    """Return whether a transport has the three methods of the trait, and lacks ``run`` or ``send``."""

    def has(*names: str) -> bool:
        return all(is_written(getattr(transport, name, None)) for name in names)

    return has(*(method.name for method in CALLS)) and not has("run", "send")
