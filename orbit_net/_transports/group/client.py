"""Proposes system requests: commands with an idempotency key, and requests for the group's table."""

from __future__ import annotations

from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._transports.common.idempotency import DEFAULT_TTL
from orbit_net._transports.common.replication import NOT_STORED, Outcome, Verdict
from orbit_net._transports.group.clock import LAG_ROW
from orbit_net._transports.group.entries import ENABLE, ENVELOPE, encode, encode_part, new_id
from orbit_net._transports.group.evaluator import LeaderNotReady, too_large
from orbit_net._transports.group.state import MAX_RESULT
from orbit_net._transports.raft.applying.waiters import Applied, PendingRequest
from orbit_net.errors import OutcomeUnknown, ProposalDropped, RaftError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence, Set

    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.raft.forwarding.forwarder import Forwarder
    from orbit_net._transports.raft.node import RaftNode

_NOT_STORED: Final = (
    "the command with this idempotency key was applied in entry %d, but its result cannot be repeated: it has been "
    f"evicted, or apply() did not return a JSON value of at most {MAX_RESULT:,} bytes"
)
_CERTAIN: Final = 0.5
"""The share of a key's time within which a missing receipt is proof. The rest is for the leaders' clocks."""


class SystemClient:
    """The :class:`~orbit_net._transports.common.replication.Group` of ``node``, which documents those methods."""

    def __init__(self, node: RaftNode, *, forward: bool = True) -> None:
        self._node = node
        self._forward = forward

    @property
    def table(self) -> Mapping[str, str]:
        """This member's replica."""
        return self._node.system.table

    @property
    def is_usable(self) -> bool:
        """Whether a leader is known, system entries are enabled, and the cluster ID lasts."""
        driver = self._node.driver
        return driver is not None and driver.core.leader is not None and self.cluster_id is not None

    @property
    def cluster_id(self) -> int | None:
        """The cluster ID, once an applied entry shows that it is committed. A restored group must have drawn it."""
        driver = self._node.driver
        if driver is None or not self._node.system.is_enabled:
            return None
        return driver.core.cluster_id.lasting(driver.core.term if driver.core.leader else None)

    @property
    def voters(self) -> Set[str]:
        """The names of the voters in this member's log."""
        return self._node.started().core.log.membership.voters

    def members(self) -> Collection[str]:
        """Return the names of all members, or none while this one's log is empty."""
        log = self._node.started().core.log
        return log.membership.members if log.last_index else ()

    async def wait_usable(self, timeout: float) -> None:
        """Wait for a leader, and enable system entries."""
        deadline = anyio.current_time() + timeout
        try:
            if self._node.get_leader() is None:
                await self._node.wait_leader(timeout)
            await self._enable(deadline)
            if self.cluster_id is None:
                await self._node.wait_until(lambda: self.cluster_id is not None, _left(deadline))
        except OutcomeUnknown as error:
            raise ProposalDropped(str(error)) from error

    async def _enable(self, deadline: float) -> None:
        """Have the log enable system entries. No error means that a caller's own request may have been appended."""
        node, config = self._node, self._node.config
        # A new leader has the reports of all running members within an election timeout.
        refused_until = anyio.current_time() + config.election_timeout[1]
        refusal: ProposalDropped | None = None
        while not node.system.is_enabled:
            try:
                await node.read_index(timeout=_left(deadline), forward=self._forward)
                if not node.system.is_enabled:
                    await self._propose_enabling(_left(deadline))
            except (OutcomeUnknown, ProposalDropped) as error:
                limit = deadline
                if isinstance(error, ProposalDropped):
                    refusal, limit = error, min(deadline, refused_until)
                if anyio.current_time() + config.heartbeat_interval >= limit or node.started().stopped:
                    # The last try may have had too little time, which must not hide the cause.
                    raise ProposalDropped(str(refusal or error)) from error
                await anyio.sleep(config.heartbeat_interval)

    async def _propose_enabling(self, timeout: float) -> None:
        leader = self._node.started().core.leader
        if leader is not None and (objection := self._node.support.objection([leader])) is not None:
            raise ProposalDropped(objection)
        await self._node.propose_encoded(ENABLE, timeout, forward=self._forward)

    async def submit(
        self, request: Any, key: IdempotencyKey | None, timeout: float, send_by: float = inf, *, resends: float = inf
    ) -> Outcome:
        """Have the leader evaluate a request, once system entries are enabled. ``resends`` further leaders get it."""
        forwarder = self._node.forwarder()
        outcome: Outcome = await forwarder.wait(
            self.start(request, key, anyio.current_time() + timeout, send_by, resends)
        )
        return outcome

    @cached_property
    def forwarder(self) -> Forwarder:
        """Ends the requests of :meth:`start`. It exists once the node has started."""
        return self._node.forwarder()

    def start(
        self,
        request: Any,
        key: IdempotencyKey | None,
        deadline: float,
        send_by: float,
        resends: float,
        wake: Callable[[], None] | None = None,
    ) -> PendingRequest:
        """Begin what :meth:`submit` does, on the node's event loop; see :meth:`Forwarder.start`."""
        part = encode_part(key, request)
        size = len(part) + ENVELOPE
        if size <= self._max_bytes:
            return self.forwarder.start(part, deadline, send_by, resends, wake)
        refused = PendingRequest(wake)
        refused.succeed(Outcome(Verdict.TOO_LARGE, too_large(size, self._max_bytes), 0))
        return refused

    @cached_property
    def _max_bytes(self) -> int:
        return self._node.config.core.max_bytes

    async def join_queue(self, lock: str, timeout: float) -> None:
        """Add this node to the queue of a lock. Raises like a proposal."""
        await self._enable(anyio.current_time() + timeout)
        await self._node.propose_encoded(encode(new_id(), "queue", None, (lock, str(self._node.node_id))), timeout)

    async def next_token(self, lock: str, dequeued: Sequence[str], timeout: float) -> int:
        """Return a fencing token that is higher than all earlier ones, and remove nodes from the queue of ``lock``.

        Raises like a proposal.
        """
        await self._enable(anyio.current_time() + timeout)
        request = encode(new_id(), "token", None, (lock, dequeued))
        outcome: Outcome = (await self._node.propose_encoded(request, timeout)).result
        return int(outcome.result)

    async def read_index(self, timeout: float) -> None:
        """Wait until this member has applied everything that was committed before the call."""
        await self._node.read_index(timeout=timeout)

    async def settle(self, key: IdempotencyKey, sent_at: float, timeout: float) -> Outcome | None:
        """Return the receipt of a request with an unknown outcome, or None if it has not taken effect."""
        # Any entry of this member follows the earlier request, if that is applied at all. Every leader draws a token.
        await self._node.propose_encoded(encode(new_id(), "token", None, None), timeout, forward=self._forward)
        receipt = self.receipt(key)
        holds = self.retention() if key.ttl == DEFAULT_TTL else key.ttl / 1_000
        if receipt is None and anyio.current_time() - sent_at >= _CERTAIN * holds:
            raise RaftError("the request is not resent, since its idempotency key may have expired")
        return receipt

    def receipt(self, key: IdempotencyKey) -> Outcome | None:
        """Return what a request with this key would get by this member's replica."""
        receipt = self._node.system.receipts.find(key.name, self.key_time())
        return None if receipt is None else receipt.outcome(key.fingerprint, key.digests)

    def retention(self) -> float:
        """Return the seconds for which keys with the default time hold at present."""
        system = self._node.system
        return system.receipts.retention(self.key_time(), system.max_keys)

    def key_time(self) -> int:
        """Return the group's time in milliseconds, which never jumps forward."""
        return self._node.key_clock.estimate(self.table.get(LAG_ROW))

    async def propose(self, command: bytes, key: IdempotencyKey, timeout: float) -> Applied:
        """Apply a command of the state machine unless its key has a receipt, and return the first result."""
        node, deadline = self._node, anyio.current_time() + timeout
        await self._enable(deadline)
        fields = key.name, key.fingerprint, key.ttl
        doubt: OutcomeUnknown | None = None
        sent_at = anyio.current_time()
        while True:
            try:
                if doubt is None:
                    sent_at, request = anyio.current_time(), encode(new_id(), "command", fields, command.decode())
                    outcome = (await node.propose_encoded(request, timeout, forward=self._forward)).result
                else:
                    outcome, doubt = await self.settle(key, sent_at, timeout), None
            except (OutcomeUnknown, LeaderNotReady) as error:
                if doubt is None and isinstance(error, OutcomeUnknown):
                    doubt = error
                if deadline - anyio.current_time() <= node.config.tick or node.started().stopped:
                    raise doubt or ProposalDropped(str(error)) from None
            except RaftError as error:
                if doubt is None:
                    raise
                raise doubt from error
            else:
                if outcome is not None:
                    return _first_result(outcome)
            await anyio.sleep(node.config.tick)
            timeout = max(_left(deadline), node.config.tick)


def _first_result(outcome: Outcome) -> Applied:
    if outcome.verdict not in (Verdict.SUCCEEDED, Verdict.REPEATED):
        raise ProposalDropped(f"cannot propose the command: {outcome.result}")
    if outcome.result is NOT_STORED:
        raise RaftError(_NOT_STORED % outcome.log_index)
    return Applied(outcome.log_index, outcome.result)


def _left(deadline: float) -> float:
    return max(0.0, deadline - anyio.current_time())
