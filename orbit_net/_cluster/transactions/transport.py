"""How messages of transactions reach their targets: what is promised, how it went, and which kinds are tried again."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.core.messages import (
    Abort,
    Acknowledge,
    ActorState,
    Commit,
    Prepare,
    QueryStatus,
    Read,
    StatusResponse,
    TransactionMessage,
    Vote,
)
from orbit_net.model import AddressableReference, NodeId, StringKey

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.client import RetryPolicy, TransportConfig
    from orbit_net.errors import OrbitError


COORDINATOR_TYPE: Final = "TransactionCoordinator"
"""The type of actor that stands for the coordinator of a node; its key is the node."""

MOST_TARGETS: Final = 1_000
"""Targets of one broadcast request: as many as a transaction has operations by default. Senders split what has more."""

_TRIED_AGAIN: Final[Mapping[type[TransactionMessage], bool]] = {
    Prepare: True,
    Vote: True,
    Commit: True,  # and beyond that by the coordinator, until it is acknowledged
    Abort: True,  # as well
    Acknowledge: True,
    QueryStatus: False,  # who is in doubt asks again by itself
    StatusResponse: False,  # and gets another answer
    Read: True,
    ActorState: False,
}


def retry_table(config: TransportConfig) -> Mapping[type[TransactionMessage], RetryPolicy | None]:
    """Return the retry policy of each kind of message, None for once only.

    The delays and the number of retries are those of ``config``: 100 ms, 200 ms, 400 ms by default. Tried again are
    UNAVAILABLE, DEADLINE_EXCEEDED and RESOURCE_EXHAUSTED; never INVALID_ARGUMENT, NOT_FOUND, PERMISSION_DENIED.
    """
    [method] = config.service_config().methods
    return MappingProxyType({kind: method.retry if again else None for kind, again in _TRIED_AGAIN.items()})


def coordinator_of(node_id: NodeId) -> AddressableReference:
    """Return the target that stands for the coordinator of a node."""
    return AddressableReference(COORDINATOR_TYPE, StringKey(str(node_id)))


def for_each(message: TransactionMessage, targets: Sequence[AddressableReference]) -> Sequence[TransactionMessage]:
    """Return what each target gets by itself: of a Prepare, which may have those of all, its own operations."""
    return message.for_each(targets) if isinstance(message, Prepare) else [message] * len(targets)


def is_by_hand(sender: TransactionMessageSender | None, transaction_id: TransactionId) -> bool:
    """Whether a message of a transaction without a log is on its way: somebody coordinates it by this sender alone."""
    return transaction_id in getattr(sender, "by_hand", ())


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Delivery:
    """What came of a message to one target: why it failed, or None and what the target says to it.

    A target that refuses has both: an error, and the reply that says why. ``processing_time`` is what the other side
    took, in seconds.
    """

    error: OrbitError | None = None
    reply: TransactionMessage | None = None
    processing_time: float = 0.0


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class BroadcastResult:
    """What came of a broadcast, target by target."""

    deliveries: Mapping[AddressableReference, Delivery]

    @property
    def succeeded(self) -> tuple[AddressableReference, ...]:
        """The targets that took the message."""
        return tuple(target for target, delivery in self.deliveries.items() if delivery.error is None)

    @property
    def failed(self) -> Mapping[AddressableReference, OrbitError]:
        """The targets that did not, and why."""
        return {target: each.error for target, each in self.deliveries.items() if each.error is not None}

    @property
    def reached_nobody(self) -> bool:
        """Whether there were targets, and not one of them took the message."""
        return bool(self.deliveries) and len(self.failed) == len(self.deliveries)

    def counts(self) -> dict[str, int]:
        """Return how many targets were ``delivered`` and how many ``failed``."""
        failed = len(self.failed)
        return {"delivered": len(self.deliveries) - failed, "failed": failed}

    def raise_for_failures(self) -> None:
        """Raise the error of the first target that failed; a note of it names every one. Nothing where none did."""
        for error in self.failed.values():
            # It may be asked several times, and the error is the same object.
            if str(self) not in getattr(error, "__notes__", ()):
                error.add_note(str(self))
            raise error

    def __str__(self) -> str:
        failed = "".join(f"; {target}: {error}" for target, error in self.failed.items())
        return f"{len(self.succeeded)} of {len(self.deliveries)} delivered{failed}"


def check_result(result: object) -> None:
    """Raise :class:`TypeError` for what the ``broadcast_message`` of a sender must not return."""
    if not isinstance(result, BroadcastResult):
        raise TypeError(f"a sender returns a BroadcastResult, not {type(result).__name__}")
    for delivery in result.deliveries.values():
        if not isinstance(delivery, Delivery):
            raise TypeError(f"a BroadcastResult holds a Delivery for each target, not {type(delivery).__name__}")


class Cancellable(Protocol):
    """What can be given up; a cancel scope can."""

    def cancel(self) -> None:
        """Give it up. Does not block."""


class BeginBroadcast(Protocol):
    """A ``begin_broadcast``, which a sender may have: see :class:`GrpcTransactionMessageSender`."""

    def __call__(
        self,
        targets: Sequence[AddressableReference],
        message: TransactionMessage,
        take: Callable[[BroadcastResult | None], None],
        *,
        node: NodeId | None,
        timeout: float,
    ) -> Cancellable | None:
        """Begin a broadcast and return what ends it, or None where that is not possible so."""


@set_module("orbit_net.transactions")
class TransactionMessageSender(Protocol):
    """What coordinators and participants need of a transport."""

    async def send_message(
        self,
        target: AddressableReference,
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: float | None = None,
    ) -> TransactionMessage | None:
        """Send to one target, on ``node`` if that is known, and return what it says. Raises :class:`OrbitError`."""

    async def broadcast_message(
        self,
        targets: Iterable[AddressableReference],
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: float | None = None,
    ) -> BroadcastResult:
        """Send to all targets and return how it went for each. Never raises for a target."""
