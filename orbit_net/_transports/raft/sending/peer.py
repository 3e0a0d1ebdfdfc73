"""The connection to one Raft peer: a bounded outbox, the ``Exchange`` stream or unary calls, and reconnection."""

from __future__ import annotations

import logging
from collections import deque
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.gather import run_then_cancel
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._rpc.transport.connection import Connection
from orbit_net._transports.group.support import own_report
from orbit_net._transports.raft.convert import (
    append_response_from_proto,
    append_to_proto,
    message_from_proto,
    message_to_proto,
    vote_response_from_proto,
    vote_to_proto,
)
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    InstallSnapshot,
    Message,
    VoteRequest,
    VoteResponse,
)
from orbit_net._transports.raft.peer_auth import is_from_other_cluster
from orbit_net._transports.raft.storage.encoding import snapshot_membership_field
from orbit_net.errors import DecodeError, OrbitError, RpcError
from orbit_net.proto.orbit.consensus import SnapshotChunkProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Mapping

    from anyio.abc import TaskGroup

    from orbit_net._transports.raft.core.messages import AppendEntriesResponse
    from orbit_net._transports.raft.transport import Receiver
    from orbit_net.client import Channel


_log = logging.getLogger("orbit_net.raft")

_OUTBOX: Final = 256
"""Maximum queued messages. It exceeds the AppendEntries window, so that a burst fits."""
_PAUSE: Final = 0.05
"""Seconds between connection attempts: one heartbeat, so that a restarted node finds the leader before it campaigns."""
_REPORT: Final = 0.1
_CLOSE_GRACE: Final = 0.2
_CHUNK: Final = 32_768
"""Bytes per snapshot chunk. A follower waits 10 s for each, which this meets on a link of 64 kbit/s."""
_READ: Final = 1_048_576
"""Bytes of a snapshot that are read per switch to a thread."""
_SLOWEST_LINK: Final = 1_000
"""Bytes per second. A peer that takes data without responding is not awaited longer than this rate explains."""
_STORED_ADDRESS: Final = (
    "an address that a member was added or moved with is stored in the log, and overrules the transport's. "
    "If it is outdated, call update_node_address() after start(), and then move_node() on the leader"
)


class RaftPeer:
    """Sends messages to one peer in order, and passes its responses to ``receiver``.

    Messages that cannot be sent are dropped, and the receiver is notified once per failed connection.

    Args:
        node: This node's name.
        peer: The peer's name.
        address: The peer's channel target.
        receiver: Gets responses and failure reports.
        make_channel: Creates the channel for each connection attempt.
        metadata: Returns the metadata for each call.
        report_cluster: Called with whether the peer has rejected the cluster ID.
        report_metadata: Called with the peer's metadata for each stream, and with none if it gets unary calls.
        silence: Seconds without a response, or progress of a transfer, after which the connection is abandoned.
        trusted: The peer is listed in ``RaftConfig.trusted``. Without ``Exchange`` it is never sent a pre-vote.
        first_address: The address that the program gave first. It is logged if the peer fails at another one.
    """

    def __init__(
        self,
        node: str,
        peer: str,
        address: str,
        receiver: Receiver,
        *,
        make_channel: Callable[[str], Channel],
        metadata: Callable[[], Mapping[str, str]],
        report_cluster: Callable[[bool], None],
        silence: float,
        report_metadata: Callable[[Mapping[str, Any]], None] = lambda metadata: None,
        trusted: bool = False,
        first_address: str | None = None,
    ) -> None:
        self.peer = peer
        self.dropped = 0
        self.connections = 0
        self.legacy = False
        """Whether the peer lacks ``Exchange`` and gets unary calls."""
        self._node = node
        self._address = address
        self._first_address = first_address or address
        self._receiver = receiver
        self._make_channel = make_channel
        self._metadata = metadata
        self._report_cluster = report_cluster
        self._report_metadata = report_metadata
        self._silence = silence
        self._trusted = trusted
        self._outbox: deque[Message] = deque()
        self._snapshot: InstallSnapshot | None = None
        self._work = LoneSignal()
        self._lifetime = anyio.CancelScope()
        self._session: anyio.CancelScope | None = None
        self._unanswered_since: float | None = None
        self._channel: Channel | None = None
        self._largest = 0  # the bytes of the largest batch or part of a snapshot on this connection
        self._outage_log = LogRateLimiter.for_connections()
        self._error_log = LogRateLimiter(OUTAGE)
        self._snapshot_log = LogRateLimiter(OUTAGE)
        self._unproven: list[Message] = []  # sent before the peer has shown that it supports Exchange

    def send(self, message: Message) -> None:
        """Queue a message, or drop it if the outbox is full."""
        if isinstance(message, InstallSnapshot):
            # A newer snapshot supersedes a queued one.
            self._snapshot = message
        elif len(self._outbox) >= _OUTBOX:
            self.dropped += 1
            return
        else:
            self._outbox.append(message)
        self._work.set()

    def move(self, address: str) -> None:
        """Change the peer's address and close the current connection."""
        if address != self._address:
            self._address = address
            if self._session is not None:
                self._session.cancel()

    def retire(self) -> None:
        """Make :meth:`run` return, once the queued messages have had their time."""
        self._lifetime.deadline = anyio.current_time() + self._silence

    async def run(self) -> None:
        """Connect whenever there is something to send, until cancelled or retired."""
        with self._lifetime:
            await self._keep_sending()

    async def _keep_sending(self) -> None:
        while True:
            while not self._outbox and self._snapshot is None:
                await self._work.wait()
            self.connections += 1
            self._unanswered_since = None
            try:
                await self._connect()
            except OrbitError as error:
                self._log_failure(error)
            except BaseException as error:  # noqa: BLE001 - a user's interceptor may raise anything
                reraise_fatal(error)
                self._log_failure(error)
            # Drop the stale queue: Raft resends what still matters, and old messages would delay new ones.
            self._outbox.clear()
            self._snapshot = None
            self._receiver.unreachable(self.peer)
            await anyio.sleep(_PAUSE)

    def _log_failure(self, error: BaseException) -> None:
        """Log a failed connection."""
        now = anyio.current_time()
        self._report_cluster(is_from_other_cluster(error))
        away = isinstance(error, OrbitError)
        level = self._outage_log.level(now) if away else self._error_log.level(now, logging.ERROR)
        text = "%s cannot reach Raft peer %s at %s, retrying: %s"
        cause = str(error) or type(error).__name__
        if self._address != self._first_address:
            cause += f". That address has replaced the given one, {self._first_address}; {_STORED_ADDRESS}"
        values = self._node, self.peer, self._address, cause
        extra = {"node": self._node, "peer": self.peer}
        _log.log(level, text, *values, exc_info=None if away else error, extra=extra)

    async def _connect(self) -> None:
        with anyio.CancelScope() as scope:
            async with self._make_channel(self._address) as channel:
                self._channel, self._largest = channel, 0
                try:
                    await self._run_session(RaftConsensusStub(channel))
                finally:
                    self._channel = None
                    scope.deadline = anyio.current_time() + _CLOSE_GRACE

    async def _run_session(self, stub: RaftConsensusStub) -> None:
        with anyio.CancelScope() as self._session:
            self.legacy = False
            self._unproven = []
            try:
                while await self._exchange(stub):
                    self._unproven = []
            except RpcError as error:
                if error.status is not Status.UNIMPLEMENTED:
                    raise
                # The peer did not process what was sent on the stream. Requeue it, since losing a vote request costs an
                # election timeout.
                self.legacy = True
                self._report_metadata({})
                self._outbox.extendleft(reversed(self._unproven))
                await self._send_unary(stub)

    async def _next(self) -> Message | None:
        """Wait for the next message. Returns None if a snapshot is to be sent."""
        while not self._outbox:
            if self._snapshot is not None:
                return None
            await self._work.wait()
        return self._outbox.popleft()

    # --- peers with Exchange ---------------------------------------------------------------------

    async def _exchange(self, stub: RaftConsensusStub) -> bool:
        """Run one stream. Returns True if it must be replaced, because the cluster ID that it presents is outdated."""
        failures: list[OrbitError] = []
        proven, is_outdated, metadata = False, False, self._metadata()
        report = own_report(getattr(self._receiver, "support", None))
        async with stub.exchange(metadata={**metadata, **report}) as stream:
            stream.batch_writes = True

            async def receive() -> None:
                nonlocal proven
                async for answer in stream:
                    self._unanswered_since = None
                    if not proven:
                        proven = True
                        self._report_cluster(False)
                        if message_from_proto(answer, self._node).sender == self.peer:  # otherwise the outage lasts
                            self._outage_log.reset()
                            self._report_metadata(stream.initial_metadata or {})
                    self._unproven.clear()
                    message = message_from_proto(answer, self._node)
                    if message.sender != self.peer:  # checked inline: this is the hot path
                        self._check(message)
                    self._receiver.receive(message)
                    if answer.leader_unreachable:
                        self._report_unreachable_leader(message.term)

            async def send() -> None:
                nonlocal is_outdated
                while True:
                    message = await self._next()
                    if message is None:
                        self._start_snapshot(tasks, stub)
                        continue
                    # A follower's stream may date from the first election. The peer would reject its next candidacy.
                    if type(message) is VoteRequest and (is_outdated := metadata != self._metadata()):
                        self._outbox.appendleft(message)
                        return
                    if self._unanswered_since is None:
                        self._unanswered_since = current_backend().clock()
                    if not proven and len(self._unproven) < _OUTBOX:
                        self._unproven.append(message)
                    if type(message) is AppendEntriesRequest and message.entries:
                        self._largest = max(self._largest, sum([len(entry.command) for entry in message.entries]))
                    await stream.send_message(message_to_proto(message))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(run_then_cancel, receive, tasks, failures)
                tasks.start_soon(run_then_cancel, send, tasks, failures)
                tasks.start_soon(run_then_cancel, self._watch, tasks, failures)
            stream.close()
        if failures:
            raise failures[0]
        return is_outdated

    def _report_unreachable_leader(self, term: int) -> None:
        if (reachability := getattr(self._receiver, "reachability", None)) is not None:
            reachability.receive_report(self.peer, term)

    def _check(self, answer: Message) -> Message:
        if answer.sender != self.peer:  # the address now belongs to another node, or the peer is forging responses
            raise DecodeError(f"expected a Raft response from {self.peer}, got one from {answer.sender}")
        return answer

    async def _watch(self) -> None:
        """Return when the peer has not responded for too long, as on a half-open connection."""
        while True:
            await anyio.sleep(self._silence / 4)
            since = self._unanswered_since
            if since is None:
                if self._outbox:  # the last response came after backpressure had stopped the sender
                    self._unanswered_since = anyio.current_time()
                continue
            # The response to a batch, and to every heartbeat behind it, comes only after its last byte.
            moved_at = min(self._moved_at(), since + self._largest / _SLOWEST_LINK)
            if anyio.current_time() - max(since, moved_at) > self._silence:
                return

    def _moved_at(self) -> float:
        """Return when the peer was last seen to take data."""
        assert self._channel is not None
        connections = [each for subchannel in self._channel.transport.subchannels for each in subchannel.connections]
        return max((each._delivered_at for each in connections if isinstance(each, Connection)), default=-inf)  # noqa: SLF001

    def _start_snapshot(self, tasks: TaskGroup, stub: RaftConsensusStub) -> None:
        request, self._snapshot = self._snapshot, None
        assert request is not None
        tasks.start_soon(self._send_snapshot, stub, request)

    async def _send_snapshot(self, stub: RaftConsensusStub, request: InstallSnapshot) -> None:
        """Send a snapshot on its own stream, so that it does not delay heartbeats."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._report_snapshot)
            try:
                answer = await stub.install_snapshot(self._chunks(request), metadata=self._metadata())
                self._receiver.receive(self._check(append_response_from_proto(answer, self._node)))
            except OrbitError as error:
                _log.log(
                    self._snapshot_log.level(anyio.current_time()),
                    "failed to send a snapshot to %s: %s",
                    self.peer,
                    error,
                )
                self._receiver.unreachable(self.peer)
            tasks.cancel_scope.cancel()

    async def _chunks(self, request: InstallSnapshot) -> AsyncIterator[SnapshotChunkProto]:
        """Yield a header chunk and then the data, which is read from disk as the peer's flow control allows."""
        snapshot = request.snapshot
        pieces = iter(snapshot.data)
        data = await run_to_completion(_read, pieces)
        yield SnapshotChunkProto(
            term=request.term,
            leader_id=request.sender,
            context=request.context,
            last_index=snapshot.index,
            last_term=snapshot.term,
            membership=snapshot_membership_field(snapshot.membership, data),
        )
        while data:
            self._largest = max(self._largest, len(data))
            for start in range(0, len(data), _CHUNK):
                yield SnapshotChunkProto(data=data[start : start + _CHUNK])
            data = await run_to_completion(_read, pieces)

    async def _report_snapshot(self) -> None:
        """Report progress periodically, so that the leader does not time out a large snapshot."""
        while True:
            self._receiver.snapshot_travels(self.peer)
            await anyio.sleep(_REPORT)

    # --- peers without Exchange ------------------------------------------------------------------

    async def _send_unary(self, stub: RaftConsensusStub) -> None:
        has_pre_vote: bool | None = False if self._trusted else None
        while True:
            message = await self._next()
            if has_pre_vote is None and isinstance(message, VoteRequest) and message.pre_vote:
                # A peer that persists a log supports pre-vote. A request in term 0 detects that without raising its
                # term.
                probe = replace(message, term=0)
                has_pre_vote = (await ask_vote(stub, probe, self._silence, self._metadata())).keeps_log
            match message:
                case VoteRequest(pre_vote=True) if not has_pre_vote:
                    # The peer would treat a pre-vote as a real one and raise its term, so grant it locally.
                    answer: Message = VoteResponse(
                        message.term,
                        self.peer,
                        self._node,
                        True,
                        pre_vote=True,
                        context=message.context,
                        keeps_log=False,
                    )
                case VoteRequest():
                    answer = await ask_vote(stub, message, self._silence, self._metadata())
                case AppendEntriesRequest():
                    answer = await ask_append(stub, message, self._silence, self._metadata())
                case None:
                    self._snapshot = None
                    level = self._snapshot_log.level(anyio.current_time())
                    _log.log(level, "%s needs a snapshot but does not support InstallSnapshot", self.peer)
                    self._receiver.unreachable(self.peer)
                    continue
                case _:
                    continue
            self._outage_log.reset()
            self._report_cluster(False)
            self._receiver.receive(self._check(answer))

    def __repr__(self) -> str:
        return f"<RaftPeer to {self.peer} at {self._address}, {len(self._outbox)} waiting, {self.dropped} dropped>"


async def ask_vote(
    stub: RaftConsensusStub, request: VoteRequest, timeout: float, metadata: Mapping[str, str]
) -> VoteResponse:
    """Call ``RequestVote``."""
    answer = await stub.request_vote(vote_to_proto(request), timeout=timeout, metadata=metadata)
    return vote_response_from_proto(answer, request.sender)


async def ask_append(
    stub: RaftConsensusStub, request: AppendEntriesRequest, timeout: float, metadata: Mapping[str, str]
) -> AppendEntriesResponse:
    """Call ``AppendEntries``."""
    answer = await stub.append_entries(append_to_proto(request), timeout=timeout, metadata=metadata)
    return append_response_from_proto(answer, request.sender, request)


def _read(pieces: Iterator[bytes]) -> bytes:
    """Return the next part of a snapshot; empty at its end. May block."""
    data = bytearray()
    while len(data) < _READ and (piece := next(pieces, None)) is not None:
        data += piece
    return bytes(data)
