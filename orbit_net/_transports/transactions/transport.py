"""The sender interface for transaction messages, its result types, and the retry policy of each message type."""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._base.public import set_module
from orbit_net._transports.common.model.frozen import list_builder, quick_constructor
from orbit_net._transports.transactions.core.messages import (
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
    split,
)
from orbit_net._transports.transactions.transaction_id import name_of
from orbit_net.errors import CallReset, NetworkError, RpcError
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit_net.client import RetryPolicy, TransportConfig
    from orbit_net.errors import OrbitError


COORDINATOR_TYPE: Final = "TransactionCoordinator"
"""The actor type that addresses a node's coordinator. Its key is the node ID."""

MOST_TARGETS: Final = 1_000
"""Maximum targets per broadcast request, equal to the default ``max_operations``. Senders split larger broadcasts."""

_RETRIED: Final[Mapping[type[TransactionMessage], bool]] = {
    Prepare: True,
    Vote: True,
    Commit: True,  # the coordinator also resends it until it is acknowledged
    Abort: True,  # likewise
    Acknowledge: True,
    QueryStatus: False,  # an in-doubt participant repeats it anyway
    StatusResponse: False,  # the next query gets a new one
    Read: True,
    ActorState: False,
}


def retry_table(config: TransportConfig) -> Mapping[type[TransactionMessage], RetryPolicy | None]:
    """Return the retry policy for each type of two-phase commit message, or None for a type that is not retried.

    The delays and attempts come from ``config``: by default 100, 200 and 400 ms. UNAVAILABLE, DEADLINE_EXCEEDED and
    RESOURCE_EXHAUSTED are retried.
    """
    [method] = config.service_config().methods
    return MappingProxyType({kind: method.retry if again else None for kind, again in _RETRIED.items()})


class ResourceExhausted(RpcError, NetworkError):
    """A transaction message failed with RESOURCE_EXHAUSTED, and no retry is left. Pickles refer to it by name."""


class ResourceExhaustedReset(CallReset, ResourceExhausted):
    """A :class:`ResourceExhausted` from a peer that reset the call with ENHANCE_YOUR_CALM."""


_EXHAUSTED: Final[Mapping[type[OrbitError], type[RpcError]]] = {
    RpcError: ResourceExhausted,
    CallReset: ResourceExhaustedReset,
}


def after_retries(error: OrbitError) -> OrbitError:
    """Return the error that a sender reports if ``error`` ends the last attempt to send a message.

    In Orbit-RS every status that is retried ends as a network error or a timeout. UNAVAILABLE and DEADLINE_EXCEEDED
    have such classes already. RESOURCE_EXHAUSTED gets a copy that is also a :class:`NetworkError`, unless an
    interceptor raised a class of its own.
    """
    kind = _EXHAUSTED.get(type(error))
    if kind is None or not isinstance(error, RpcError) or error.status is not Status.RESOURCE_EXHAUSTED:
        return error
    copy = kind(error.status, error.message, error.details)
    vars(copy).update(vars(error))
    copy.__cause__ = error.__cause__
    return copy.with_traceback(error.__traceback__)


def coordinator_of(node_id: NodeId) -> AddressableReference:
    """Return the actor reference to which messages for a node's transaction coordinator are addressed."""
    return AddressableReference(COORDINATOR_TYPE, StringKey(str(node_id)))


def for_groups(
    message: TransactionMessage, groups: Sequence[Sequence[AddressableReference]]
) -> Sequence[TransactionMessage]:
    """Return the message for each group of targets; see :func:`split`."""
    if not isinstance(message, Prepare):
        return [message] * len(groups)  # without the cost of their names
    return split(message, [set(map(name_of, group)) for group in groups])


@set_module("orbit_net.transactions")
@quick_constructor
@dataclass(frozen=True, slots=True)
class Delivery:
    """The outcome of a transaction message for one addressed actor: an ``error``, a ``reply``, or both for a rejection.

    ``processing_time`` is the receiver's processing time in seconds.
    """

    error: OrbitError | None = None
    reply: TransactionMessage | None = None
    processing_time: float = 0.0


new_deliveries: Final = list_builder(Delivery)


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class BroadcastResult:
    """The outcome of sending one transaction message to several actors, for each actor."""

    deliveries: Mapping[AddressableReference, Delivery]

    @property
    def succeeded(self) -> tuple[AddressableReference, ...]:
        """The actors that accepted the transaction message."""
        return tuple(target for target, delivery in self.deliveries.items() if delivery.error is None)

    @property
    def failed(self) -> Mapping[AddressableReference, OrbitError]:
        """The error of each actor for which the broadcast failed."""
        return {target: each.error for target, each in self.deliveries.items() if each.error is not None}

    def counts(self) -> dict[str, int]:
        """Return the number of actors to which the broadcast was ``delivered``, and for which it ``failed``."""
        failed = len(self.failed)
        return {"delivered": len(self.deliveries) - failed, "failed": failed}

    def raise_for_failures(self) -> None:
        """Raise an error if a broadcast transaction message failed for any actor.

        The error is that of the first failed actor, with a note that lists all failures.
        """
        for error in self.failed.values():
            # This method may be called repeatedly, and raises the same object.
            if str(self) not in getattr(error, "__notes__", ()):
                error.add_note(str(self))
            raise error

    def __str__(self) -> str:
        failed = "".join(f"; {target}: {error}" for target, error in self.failed.items())
        return f"{len(self.succeeded)} of {len(self.deliveries)} delivered{failed}"


def check_result(result: object) -> None:
    """Raise :class:`TypeError` unless ``result`` is a valid return value of ``broadcast_message``."""
    if not isinstance(result, BroadcastResult):
        raise TypeError(f"broadcast_message must return a BroadcastResult, not {type(result).__name__}")
    for delivery in result.deliveries.values():
        if not isinstance(delivery, Delivery):
            raise TypeError(f"a BroadcastResult must hold a Delivery for each target, not {type(delivery).__name__}")


class Cancellable(Protocol):
    """An operation that can be cancelled, such as a cancel scope."""

    def cancel(self) -> None:
        """Cancel the operation. Does not block."""


@set_module("orbit_net.transactions")
class TransactionMessageSender(Protocol):
    """The interface through which coordinators and participants send transaction messages."""

    async def send_message(
        self,
        target: AddressableReference,
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: float | None = None,
    ) -> TransactionMessage | None:
        """Send a message to one actor, on ``node`` if known, and return its reply. Raises :class:`OrbitError`."""

    async def broadcast_message(
        self,
        targets: Iterable[AddressableReference],
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: float | None = None,
    ) -> BroadcastResult:
        """Send a message to several actors and return each one's outcome. Individual failures are not raised."""
