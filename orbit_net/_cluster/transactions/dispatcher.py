"""Has a sender deliver what the core of a coordinator says."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.user_errors import let_through
from orbit_net._base.log.rate_limit import OUTAGE, LogGate
from orbit_net._cluster.transactions.core.messages import Prepare
from orbit_net._cluster.transactions.transport import BroadcastResult, Delivery, check_result
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.core.records import DecisionRecord
    from orbit_net._cluster.transactions.core.step import Outgoing
    from orbit_net._cluster.transactions.core_driver import CoreDriver
    from orbit_net._cluster.transactions.transport import BeginBroadcast, Cancellable, TransactionMessageSender
    from orbit_net.model import AddressableReference


_MOST_ANSWERS: Final = 1_000
"""Messages on their way beside which no late voter is told that his transaction is unknown: he will ask."""

_log = logging.getLogger("orbit_net.transactions")


class Dispatcher:
    """Sends each message once at a time to each target, and gives up after ``longest`` seconds, or when votes are late.

    It needs no task for a message where ``sender`` has a ``begin_broadcast`` that takes it.
    """

    def __init__(self, sender: TransactionMessageSender, driver: CoreDriver[DecisionRecord], longest: float) -> None:
        self._sender = sender
        self._begin: BeginBroadcast | None = getattr(sender, "begin_broadcast", None)
        self._driver = driver
        self._longest = longest
        self._failing = LogGate(OUTAGE)

    def send(self, outgoing: Outgoing, take: Callable[[BroadcastResult], None]) -> None:
        """Send to those of the targets that such a message is not on its way to, and hand the result to ``take``."""
        message, driver = outgoing.message, self._driver
        if outgoing.node is not None and driver.under_way >= _MOST_ANSWERS:
            return
        identity, kind = message.transaction_id.id, type(message)
        # The core has each told again until it answers. To one whose first message is still being tried, the next would
        # only be more of the same.
        asked = [key for target in outgoing.targets if not driver.in_flight(key := (identity, kind, target))]
        if asked:
            targets = [target for _, _, target in asked]
            if self._begin is None or not driver.post(asked, partial(self._post, outgoing, targets), take):
                driver.ask(asked, partial(self._deliver, outgoing, targets), take)

    def _timeout(self, message: TransactionMessage) -> float:
        return message.timeout if isinstance(message, Prepare) else self._longest

    def _post(
        self,
        outgoing: Outgoing,
        targets: list[AddressableReference],
        take: Callable[[BroadcastResult | None], None],
    ) -> Cancellable | None:
        assert self._begin is not None
        message = outgoing.message
        return self._begin(targets, message, take, node=outgoing.node, timeout=self._timeout(message))

    async def _deliver(self, outgoing: Outgoing, targets: list[AddressableReference]) -> BroadcastResult:
        message = outgoing.message
        timeout = self._timeout(message)
        try:
            result = await self._sender.broadcast_message(targets, message, node=outgoing.node, timeout=timeout)
            check_result(result)
        except BaseException as error:  # noqa: BLE001 - a sender of others may raise anything; it is told again
            let_through(error)
            level = self._failing.level(anyio.current_time(), logging.ERROR)
            _log.log(level, "%r failed", self._sender, exc_info=True)
            reason = error if isinstance(error, OrbitError) else OrbitError(f"{type(error).__name__} in the sender")
            return BroadcastResult(dict.fromkeys(targets, Delivery(reason)))
        return result

    def __repr__(self) -> str:
        return f"<Dispatcher over {self._sender!r}>"
