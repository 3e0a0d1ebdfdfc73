"""The messages that nodes exchange to invoke actors: invocations, results and destinations."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from orbit_net._base.public import set_module
from orbit_net._transports.common.model.frozen import quick_constructor
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection
    from inspect import Signature

    from orbit_net._base.node_id import NodeId
    from orbit_net._transports.common.model.reference import AddressableReference

Kind = TypeVar("Kind", bound="Invocation")

_INT64 = 1 << 63

MAX_CALLERS: Final = 64
"""Maximum call chain length that an invocation carries. A longer cycle is ended by its timeout."""
MAX_DECLINED: Final = 64
"""Maximum nodes that may decline an invocation for lack of capacity. Beyond that it fails and is retried."""
_CONTEXT: Final = 16
"""Maximum key-value pairs of trace context."""
_CONTEXT_TEXT: Final = 4_096
"""Maximum total characters of trace context. A ``traceparent`` takes about 70."""
MAX_HOPS: Final = 32
"""Maximum nodes in one route."""


def context_of(pairs: Collection[Any]) -> tuple[tuple[str, str], ...]:
    """Return ``pairs`` as trace context, or an empty one if they are too many, too long or not printable ASCII.

    Invalid context never fails an invocation.
    """
    if len(pairs) > _CONTEXT:
        return ()
    room = _CONTEXT_TEXT
    for pair in pairs:
        if not (isinstance(pair, tuple) and len(pair) == 2 and all(isinstance(text, str) for text in pair)):
            return ()
        text = "".join(pair)
        room -= len(text)
        if room < 0 or not (text.isascii() and text.isprintable()):
            return ()
    return tuple(pairs)


@set_module("orbit_net.model")
class InvocationReason(IntEnum):
    """Whether an actor invocation is new or forwarded by another node. The values match the protobuf enum."""

    INVOCATION = 0
    REROUTED = 1


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Invocation:
    """A request that an actor run a method.

    Args:
        reference: The actor.
        method: The method's name.
        arguments: JSON text: an object of named arguments, or an array.
        reason: Whether another node has rerouted it.
        callers: The actors whose nested calls led to this one and that wait for it, at most :data:`MAX_CALLERS`.
        declined: The nodes that forwarded it for lack of capacity, at most :data:`MAX_DECLINED`.
        signature: The method's signature, with self, if known. It orders named arguments and is not sent.
        wrapped: Whether each argument may be in Orbit-RS's envelope, ``{"value": …, "type_name": "dynamic"}``.
        context: Trace context, as key-value pairs.
    """

    reference: AddressableReference
    method: str
    arguments: str = "{}"
    reason: InvocationReason = InvocationReason.INVOCATION
    callers: tuple[AddressableReference, ...] = ()
    declined: tuple[NodeId, ...] = ()
    signature: Signature | None = field(default=None, compare=False, repr=False)
    wrapped: bool = field(default=False, compare=False, repr=False)
    context: tuple[tuple[str, str], ...] = field(default=(), repr=False)

    def __post_init__(self) -> None:
        if len(self.callers) > MAX_CALLERS:
            raise ConfigurationError(
                f"the chain of nested actor calls has {len(self.callers)} actors; the limit is {MAX_CALLERS}"
            )
        if len(self.declined) > MAX_DECLINED:
            raise ConfigurationError(f"{len(self.declined)} nodes declined the invocation; the limit is {MAX_DECLINED}")
        if not self.method:
            raise ConfigurationError(f"the invocation of {self.reference} needs a method that is not empty")


# A frozen dataclass sets each field through ``object.__setattr__``, which takes twice as long as these setters.
_set_reference, _set_method, _set_arguments, _set_signature = (
    vars(Invocation)[name].__set__ for name in ("reference", "method", "arguments", "signature")
)
_set_reason, _set_callers, _set_declined, _set_wrapped, _set_context = (
    vars(Invocation)[name].__set__ for name in ("reason", "callers", "declined", "wrapped", "context")
)
_NEW: Final = InvocationReason.INVOCATION


def new_invocation(
    kind: type[Kind], reference: AddressableReference, method: str, arguments: str, signature: Signature | None
) -> Kind:
    """Return ``kind(reference, method, arguments, signature=signature)``, but with no field of a subclass set."""
    made = object.__new__(kind)
    _set_reference(made, reference)
    _set_method(made, method)
    _set_arguments(made, arguments)
    _set_signature(made, signature)
    _set_reason(made, _NEW)
    _set_callers(made, ())
    _set_declined(made, ())
    _set_wrapped(made, False)
    _set_context(made, ())
    if not method:
        made.__post_init__()  # raises
    return made


RELEASE: Final = "_orbit_release"
"""The method by which the root of a transaction reports its outcome to a participant."""
REMIND: Final = "_orbit_remind"
"""The method that fires an actor's earliest reminder if it is due, and returns whether another one is."""
REPAIR: Final = "_orbit_repair"
"""The method by which a node passes an operator's change of a record to the actor's mailbox."""


@dataclass(frozen=True, slots=True)
class DurableInvocation(Invocation):
    """An invocation with the header of durable actors. A subclass, so that other invocations do not pay for it."""

    header: str = field(default="", repr=False)

    @classmethod
    def of(cls, one: Invocation, header: str) -> DurableInvocation:
        """Return an invocation with this header."""
        routing = one.reason, one.callers, one.declined
        return cls(one.reference, one.method, one.arguments, *routing, one.signature, one.wrapped, one.context, header)


_set_header: Final = vars(DurableInvocation)["header"].__set__


def new_durable_invocation(
    reference: AddressableReference, method: str, arguments: str, header: str, context: tuple[tuple[str, str], ...]
) -> Invocation:
    """Return the invocation that a peer has sent with these fields. It is durable if it has a header."""
    if not header:
        made = new_invocation(Invocation, reference, method, arguments, None)
    else:
        made = new_invocation(DurableInvocation, reference, method, arguments, None)
        _set_header(made, header)
    if context:
        _set_context(made, context)
    return made


@set_module("orbit_net.model")
@quick_constructor
@dataclass(frozen=True, slots=True)
class InvocationValue:
    """The value that an actor method returned, as JSON."""

    value: str


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class InvocationFailure:
    """The error response of an actor method that failed.

    ``platform`` optionally holds language-specific error details, for callers written in the same language.
    """

    description: str
    platform: str = ""


@dataclass(frozen=True, slots=True)
class ClassifiedFailure(InvocationFailure):
    """An error response with a code for its ``reason``, or for a subclass of ``InvocationFailed``.

    ``classes`` names that subclass and its bases, nearest first.
    """

    classes: str = ""
    reason: str = ""


InvocationResult: TypeAlias = InvocationValue | InvocationFailure
"""The outcome of an invocation that reached its actor."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Failure:
    """The error for a message that did not reach an actor. ``full`` means that the node was overloaded."""

    description: str
    full: bool = False


@dataclass(frozen=True, slots=True)
class CodedFailure(Failure):
    """A failure with a code for its ``reason``. ``node`` names the node that it is about, if the reason needs that."""

    reason: str = ""
    node: str = ""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class InfoRequest:
    """A request for a node's ID."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class InfoResponse:
    """A node's response to :class:`InfoRequest`, with its ID."""

    node_id: NodeId


Content: TypeAlias = Failure | InfoRequest | InfoResponse | Invocation | InvocationValue | InvocationFailure
"""Any payload of an actor stream message."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Unicast:
    """The destination of a node-to-node message that is sent directly to one node."""

    target: NodeId


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class RoutedUnicast:
    """The destination of a node-to-node message as a source route: the next hop first, the final node last."""

    targets: tuple[NodeId, ...]

    def __post_init__(self) -> None:
        object.__setattr__(self, "targets", tuple(self.targets))
        if not self.targets:
            raise ConfigurationError("the route of a RoutedUnicast needs at least one node")


Target: TypeAlias = Unicast | RoutedUnicast
"""The destination of an actor stream message."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Message:
    """A request or response between actor nodes. A response repeats the ``message_id`` of its request.

    ``source`` and ``target`` may be None if the stream implies them. ``attempts`` counts earlier delivery attempts.
    """

    message_id: int
    content: Content
    source: NodeId | None = None
    target: Target | None = None
    attempts: int = 0

    def __post_init__(self) -> None:
        if not -_INT64 <= self.message_id < _INT64:
            raise ConfigurationError(f"Message.message_id is {self.message_id!r}; it must have 64 bits")
        if not 0 <= self.attempts < _INT64:
            raise ConfigurationError(f"Message.attempts is {self.attempts!r}; it must be from 0 to 2**63 - 1")
