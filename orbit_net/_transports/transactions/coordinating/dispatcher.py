"""Sends a two-phase commit coordinator's messages, and explains their failures.

A broadcast has one result, when its last node has responded. So an Abort normally follows every vote, and the next
transaction on the same actors finds them unlocked. But one slow node must not hide the others' votes: when a
transaction times out, the coordinator first counts the responses so far, so that a no vote is reported as the reason.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.user_errors import reraise_for_caller
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.lru import BoundedDict
from orbit_net._rpc.deadline import detached
from orbit_net._transports.transactions.core.messages import Prepare
from orbit_net._transports.transactions.sending.causes import cause_of
from orbit_net._transports.transactions.transport import BroadcastResult, Delivery
from orbit_net.errors import (
    CallReset,
    ClusterError,
    NetworkError,
    OrbitError,
    OrbitTimeout,
    RpcError,
    TransactionRefused,
)
from orbit_net.proto.orbit.transactions import TransactionMessageResponseCause as Cause
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._transports.common.feature_settings import TransactionConfig
    from orbit_net._transports.transactions.core.effects import Outgoing
    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.core.records import DecisionRecord
    from orbit_net._transports.transactions.core_driver import CoreDriver
    from orbit_net._transports.transactions.sending.route import Route
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId

_log = logging.getLogger("orbit_net.transactions")

_MAX_IN_FLIGHT: Final = 1_000
"""Messages in flight above which late votes for unknown transactions get no Abort. The voter queries later."""
_FINAL_ROUND: Final = 1.0
"""Seconds for the messages of a coordinator that closes: enough for the default retries, and little for a stop."""


class Dispatcher:
    """Sends the coordinator's messages, with at most one copy in flight per target.

    A Prepare times out after its vote timeout, and a decision after ``resend_max``. That cancels the participant's
    method. So each timeout of a decision doubles the next one, up to the sender's ``request_timeout``, until a slow
    participant can finish.
    """

    def __init__(self, route: Route, driver: CoreDriver[DecisionRecord], config: TransactionConfig) -> None:
        self.route = route
        self._driver = driver
        self._longest = config.resend_max
        self._failing = LogRateLimiter(OUTAGE)
        self._extended: BoundedDict[TransactionId, float] = BoundedDict(_MAX_IN_FLIGHT)

    def send(self, outgoing: Outgoing, take: Callable[[BroadcastResult], None]) -> None:
        """Send the message to the targets that have no copy in flight, and call ``take`` with the result."""
        message, driver = outgoing.message, self._driver
        if outgoing.node is not None and driver.under_way >= _MAX_IN_FLIGHT:
            return
        identity = message.transaction_id.id
        kind: object = type(message)
        # The core resends until it gets a response. Skip targets for which an earlier copy is still being retried.
        asked = [key for target in outgoing.targets if not driver.in_flight(key := (identity, kind, target))]
        if asked:
            targets = [target for _, _, target in asked]
            post = self.route.posting(outgoing, targets, self._timeout(message))
            if post is None or not driver.post(asked, post, take):
                driver.ask(asked, partial(self._deliver, outgoing, targets), take)

    async def send_finally(self, messages: Sequence[Outgoing]) -> None:
        """Send each message once, without the driver. Takes a limited time, even if the caller is cancelled."""
        with anyio.move_on_after(_FINAL_ROUND, shield=True), detached():
            await gather(self._deliver, [(outgoing, list(outgoing.targets)) for outgoing in messages])

    def extend(self, decision: TransactionMessage) -> None:
        """Double the timeout of a decision that has timed out."""
        limit = self.route.request_timeout
        self._extended[decision.transaction_id] = max(self._longest, min(2 * self._timeout(decision), limit))

    def _timeout(self, message: TransactionMessage) -> float:
        if isinstance(message, Prepare):
            return message.timeout
        return self._extended.get(message.transaction_id, self._longest) if self._extended else self._longest

    async def _deliver(self, outgoing: Outgoing, targets: list[AddressableReference]) -> BroadcastResult:
        try:
            return await self.route.broadcast(outgoing, targets, self._timeout(outgoing.message))
        except BaseException as error:  # noqa: BLE001 - a user's sender may raise anything; the core resends
            reraise_for_caller(error)
            level = self._failing.level(anyio.current_time(), logging.ERROR)
            _log.log(level, "transaction sender %r failed", self.route.sender, exc_info=True)
            reason = error if isinstance(error, OrbitError) else OrbitError(f"{type(error).__name__} in the sender")
            return BroadcastResult(dict.fromkeys(targets, Delivery(reason)))

    # --- reasons for an abort --------------------------------------------------------------------

    def describe(self, transaction_id: TransactionId, actors: Sequence[AddressableReference]) -> str:
        """Name the actors whose votes are missing. Several on one node vote in one response, so name that node."""
        by_node: dict[NodeId | None, list[AddressableReference]] = {}
        for actor in actors:
            by_node.setdefault(self.route.node_of(transaction_id, actor), []).append(actor)
        parts = []
        for node, group in by_node.items():
            names = ", ".join(map(str, group))
            parts.append(names if node is None or len(group) == 1 else f"{node} (at least one of {names})")
        return ", ".join(parts)

    def explain(
        self, transaction_id: TransactionId, actor: AddressableReference, error: OrbitError, result: BroadcastResult
    ) -> tuple[str, bool]:
        """Return why an actor's Prepare has failed with ``error``, and whether another attempt may succeed."""
        if isinstance(error, TransactionRefused):
            if cause_of(error) == Cause.EXCEPTION:
                return f"{error} to prepare; the cause is in the log of its node", error.retryable
            return f"{actor} refused to prepare: {error}", error.retryable
        if _is_too_large(error):
            return f"a message to or from the node of {actor} is too large: {error}", False
        if isinstance(error, OrbitTimeout):
            actors = [other for other, delivery in result.deliveries.items() if delivery.error is error]
            return f"no vote from {self.describe(transaction_id, actors)}: {error}", error.retryable
        if isinstance(error, CallReset):  # a proxy reports a lost node like this
            return f"lost the response of the node of {actor}: {error}", True
        if isinstance(error, RpcError) and (error.http_status is not None or not isinstance(error, NetworkError)):
            return f"the node of {actor} refused the Prepare: {error}", error.retryable
        return f"failed to reach {actor}: {error}", error.retryable

    def __repr__(self) -> str:
        return f"<Dispatcher over {self.route.sender!r}>"


def is_not_found(error: OrbitError) -> bool:
    """Return whether the resolver or the actor's node knows no such participant."""
    if error.retryable:
        return False
    if isinstance(error, TransactionRefused):
        return cause_of(error) == Cause.NO_PARTICIPANT
    return isinstance(error, ClusterError)


def _is_too_large(error: OrbitError) -> bool:
    """Return whether a message exceeds a size limit of orbit_net. Only the text distinguishes that from an overload."""
    if not isinstance(error, RpcError) or error.status is not Status.RESOURCE_EXHAUSTED:
        return False
    return "than the limit of" in (error.message or "")
