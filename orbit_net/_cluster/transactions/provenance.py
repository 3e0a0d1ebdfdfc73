"""Whether a transaction is that of the coordinator which it names, where nothing proves who speaks."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.lru import Recent
from orbit_net._cluster.transactions.core.messages import QueryStatus, StateKind, StatusResponse, TransactionState
from orbit_net._cluster.transactions.transport import coordinator_of, is_by_hand
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.callers import Caller
    from orbit_net._cluster.transactions.port import CoordinatorPort
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net._cluster.transactions.transport import TransactionMessageSender
    from orbit_net.model import NodeId


_TIMEOUT: Final = 5.0
"""Seconds that a coordinator has to answer."""
_AT_A_TIME: Final = 64
"""Questions that one coordinator is asked at a time: a stranger may name it as often as he likes."""
_REMEMBERED: Final = 4_096
"""Coordinators whose log is known; of one that is forgotten it is asked again."""


class _Verification:
    """One status query in progress. Without ``accepted`` or ``error``, its outcome applies to no other transaction."""

    def __init__(self) -> None:
        self.done = anyio.Event()
        self.accepted = False
        self.error: GRPCError | None = None


class Provenance:
    """Asks the coordinator whether a transaction is its own, once for each of its logs.

    A stranger may name any node of the cluster as the coordinator of his transaction. Its participants would change
    their states for him, or be locked until that node has ended what it has never heard of. The id of its log is a
    random number that only those hear who take part in its transactions; so who names it need not be asked about again.

    Nodes of Orbit-RS take the question without an answer, and who coordinates by hand may not be there to be asked.
    Both name no log, are asked once a minute and connection, and believed. Transactions that arrive on a connection
    while its query is in progress share that query.
    """

    def __init__(self, node_id: NodeId, sender: TransactionMessageSender | None) -> None:
        self._node_id = node_id
        self._sender = sender
        self._logs: Recent[NodeId, int] = Recent(_REMEMBERED)
        self._asking: Counter[NodeId] = Counter()
        self._pending: dict[tuple[int, NodeId, int], _Verification] = {}  # by connection, coordinator and log

    def is_certain(self, caller: Caller, identity: TransactionId) -> bool:
        """Whether nobody has to be asked."""
        log_id = identity.log_id
        if caller.log_id != log_id and log_id and self._logs.get(identity.coordinator) == log_id:
            caller.log_id = log_id
        return caller.log_id == log_id

    async def objection(
        self, caller: Caller, identity: TransactionId, coordinator: CoordinatorPort | None
    ) -> str | None:
        """Return why a transaction cannot be that of its coordinator, or None; ``coordinator`` is that of this node.

        Raises :class:`GRPCError` with UNAVAILABLE when a coordinator that has a log cannot be asked: neither could its
        participants, who would be locked.
        """
        key = id(caller.peer), identity.coordinator, identity.log_id
        while not self.is_certain(caller, identity):
            shared = self._pending.get(key)
            if shared is None:
                shared = self._pending[key] = _Verification()
                try:
                    reason = await self._verify(caller, identity, coordinator)
                    shared.accepted = reason is None
                except GRPCError as error:
                    shared.error = error
                    raise
                finally:
                    del self._pending[key]
                    shared.done.set()
                return reason
            await shared.done.wait()
            if shared.error is not None:
                raise GRPCError(shared.error.status, shared.error.message)
            if shared.accepted:
                caller.log_id = identity.log_id
        return None

    async def _verify(self, caller: Caller, identity: TransactionId, coordinator: CoordinatorPort | None) -> str | None:
        log_id, node = identity.log_id, identity.coordinator
        if self._asking[node] >= _AT_A_TIME:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, f"{node} is being asked for too many transactions")
        self._asking[node] += 1
        try:
            state = await self._ask(identity, coordinator)
        except OrbitError as error:
            if log_id and error.retryable:
                text = f"{node} cannot be asked whether {identity} is its transaction"
                raise GRPCError(Status.UNAVAILABLE, text) from error
            # It is there, and takes no questions; or it never had a log, and nobody expects it to be there.
            state = None
        finally:
            self._asking[node] -= 1
            if not self._asking[node]:
                del self._asking[node]
        if state is not None and (state.kind is StateKind.UNKNOWN or (state.kind.aborts and not log_id)):
            return f"{node} does not know {identity}"
        caller.log_id = log_id
        if log_id and state is not None:
            self._logs[node] = log_id
        return None

    async def _ask(self, identity: TransactionId, coordinator: CoordinatorPort | None) -> TransactionState | None:
        node = identity.coordinator
        if node == self._node_id:
            by_hand = is_by_hand(self._sender, identity)
            return None if coordinator is None or by_hand else await coordinator.get_transaction_state(identity)
        if self._sender is None:
            return None
        question = QueryStatus(identity)
        reply = await self._sender.send_message(coordinator_of(node), question, node=node, timeout=_TIMEOUT)
        return reply.state if isinstance(reply, StatusResponse) else None

    def __repr__(self) -> str:
        return f"<Provenance for {self._node_id}, {self._asking.total()} questions>"
