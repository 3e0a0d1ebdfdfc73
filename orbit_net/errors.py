"""Every exception that orbit_net raises, in one tree.

    OrbitError
    ├─ ConfigurationError              a bad setting or address; raised before any I/O
    ├─ NetworkError          retryable also a ConnectionError
    │  ├─ ConnectError                 no connection could be made
    │  ├─ ConnectionLost               an open connection ended
    │  └─ Unavailable                  an RpcError with the status UNAVAILABLE
    ├─ OrbitTimeout          retryable also a TimeoutError
    │  ├─ DeadlineExceeded             an RpcError with the status DEADLINE_EXCEEDED
    │  └─ Overloaded                   an actor had no room for an invocation, which was not carried out
    ├─ ClusterError
    │  ├─ NodeNotFound
    │  ├─ AddressableNotFound
    │  └─ LeaseExpired
    ├─ InvocationFailed                the actor answered with an error
    ├─ RpcError                        the outcome of a call; also a grpclib.GRPCError
    │  ├─ Unavailable                  also a NetworkError
    │  │  └─ Refused                   also a ConnectionRefusedError
    │  ├─ DeadlineExceeded             also an OrbitTimeout
    │  └─ CallReset                    also a grpclib.exceptions.StreamTerminatedError
    ├─ ProtocolError
    │  ├─ LocalProtocolError           our caller broke a rule; the connection is unharmed
    │  │  └─ MetadataError            also a ValueError and a TypeError
    │  └─ RemoteProtocolError          the peer broke a rule; the connection is ending
    ├─ CodecError
    │  ├─ EncodeError
    │  │  └─ MessageTypeError         not a message of the method's type; also a TypeError
    │  └─ DecodeError
    ├─ StorageError
    │  └─ StorageDamaged               what the disk gives back is not what was written
    ├─ RaftError
    │  ├─ NotLeader
    │  ├─ OutcomeUnknown
    │  └─ ProposalDropped
    ├─ TransactionError
    │  ├─ TransactionAborted           nothing of the transaction takes effect
    │  ├─ TransactionInDoubt           it may take effect or not: ask for its state later
    │  └─ TransactionRefused           an order against the rules, refused with a reason
    └─ InternalError                   a defect of orbit_net itself

``retryable`` tells whether the same operation may succeed when it is tried again later. Exceptions of
anyio, ssl and the operating system never leave this package: they are the ``__cause__`` of one of these.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self, TypeVar

from grpclib.const import Status
from grpclib.exceptions import GRPCError, StreamTerminatedError
from grpclib.exceptions import ProtocolError as GrpclibProtocolError
from h2.errors import ErrorCodes
from multidict import MultiDictProxy

from orbit_net._base.log.escape import printable

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

__all__ = [
    "AddressableNotFound",
    "CallReset",
    "ClusterError",
    "CodecError",
    "ConfigurationError",
    "ConnectError",
    "ConnectionLost",
    "DeadlineExceeded",
    "DecodeError",
    "EncodeError",
    "InternalError",
    "InvocationFailed",
    "LeaseExpired",
    "LocalProtocolError",
    "MessageTypeError",
    "MetadataError",
    "NetworkError",
    "NodeNotFound",
    "NotLeader",
    "OrbitError",
    "OrbitTimeout",
    "OutcomeUnknown",
    "Overloaded",
    "ProposalDropped",
    "ProtocolError",
    "RaftError",
    "Refused",
    "RemoteProtocolError",
    "RpcError",
    "StorageDamaged",
    "StorageError",
    "TransactionAborted",
    "TransactionError",
    "TransactionInDoubt",
    "TransactionRefused",
    "Unavailable",
]

Detail = TypeVar("Detail")

_RETRYABLE = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.RESOURCE_EXHAUSTED})
_OS_ATTRIBUTES = ("errno", "strerror", "filename", "filename2")


def _blank(cls: type[Exception]) -> Exception:
    """Return an exception without calling its constructor. Pickles refer to this function by name."""
    return OSError.__new__(cls) if issubclass(cls, OSError) else Exception.__new__(cls)


class OrbitError(Exception):
    """The base of everything that orbit_net raises.

    ``str`` is fit for a terminal and a log, whatever a peer has said (:mod:`orbit_net._base.log.escape`); attributes
    such as
    :attr:`RpcError.message` have its words as they came.

    Its static methods make the error of a kind, for code that raises errors of its own into the tree, a
    :class:`~orbit_net.directory.NodeResolver` for one.
    """

    retryable: bool = False

    def __str__(self) -> str:
        return printable(super().__str__())

    def __reduce__(self) -> tuple[Any, ...]:
        # The default calls the class with `args`, which hold the formatted text and not the constructor's arguments.
        state = {**vars(self), "args": self.args}
        if isinstance(self, OSError):
            state |= {name: value for name in _OS_ATTRIBUTES if (value := getattr(self, name)) is not None}
        return _blank, (type(self),), state

    @staticmethod
    def network(message: str) -> NetworkError:
        """Return a :class:`NetworkError`."""
        return NetworkError(message)

    @staticmethod
    def timeout(message: str) -> OrbitTimeout:
        """Return an :class:`OrbitTimeout`."""
        return OrbitTimeout(message)

    @staticmethod
    def cluster(message: str) -> ClusterError:
        """Return a :class:`ClusterError`."""
        return ClusterError(message)

    @staticmethod
    def internal(message: str) -> InternalError:
        """Return an :class:`InternalError`."""
        return InternalError(message)

    @staticmethod
    def configuration(message: str) -> ConfigurationError:
        """Return a :class:`ConfigurationError`."""
        return ConfigurationError(message)


class ConfigurationError(OrbitError, ValueError):
    """A setting or an address is not usable; nothing was opened. The text names the value and what is allowed."""


class NetworkError(OrbitError, ConnectionError, StreamTerminatedError):
    """The network failed, not the peer's application.

    It is a :class:`ConnectionError` and a :class:`grpclib.exceptions.StreamTerminatedError`, which is what code written
    for sockets and for grpclib catches.
    """

    retryable = True


class ConnectError(NetworkError):
    """No connection to the target could be made."""


class ConnectionLost(NetworkError):
    """An open connection ended while something depended on it."""


class OrbitTimeout(OrbitError, TimeoutError):
    """An operation did not end within its time."""

    retryable = True


class Overloaded(OrbitTimeout):
    """There was no room for an invocation while there was time for it; it was not carried out."""


class ClusterError(OrbitError):
    """The cluster's membership or directory has no answer."""


class NodeNotFound(ClusterError):
    """No node with this id is known."""


class AddressableNotFound(ClusterError):
    """No node is known to own this actor."""


class LeaseExpired(ClusterError):
    """The lease that an operation stood on has run out."""


class InvocationFailed(OrbitError):
    """The actor answered an invocation with an error; it was reached and did not succeed."""

    def __init__(self, reason: str, *, actor_type: str = "", method: str = "", platform: str = "") -> None:
        where = f"{actor_type}.{method}: " if method else ""
        super().__init__(f"{where}{reason}")
        self.reason = reason
        self.actor_type = actor_type
        self.method = method
        self.platform = platform


class RpcError(GRPCError, OrbitError):
    """A call ended with a status other than OK.

    It is a :class:`grpclib.GRPCError`, so code written for grpclib catches it. ``status``, ``message`` and ``details``
    are what the peer sent, or what this library concluded (see the status mapping in :mod:`orbit_net.status`);
    ``trailing_metadata`` is empty when none arrived. It is ``retryable`` with a status that invites another try:
    UNAVAILABLE, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED. The call is over when it is raised; the channel lives on.

    ``details`` are bytes, or what the channel's status details codec made of them; ``unpack`` returns the messages in
    them, see :attr:`rich_details`.

    As :class:`OSError` does by its number, it makes the class that belongs to its status: :class:`Unavailable`, which
    is a :class:`NetworkError` too, or :class:`DeadlineExceeded`, which is an :class:`OrbitTimeout` too. So one clause
    catches an unreachable node wherever that was noticed: in a call, or before one could begin.
    """

    def __new__(cls, status: Status, *_args: Any, **_options: Any) -> Self:  # noqa: D102 - as __init__
        kind = _BY_STATUS.get(status, cls) if cls is RpcError else cls
        return super(RpcError, kind).__new__(kind)  # type: ignore[return-value]

    def __init__(
        self,
        status: Status,
        message: str | None = None,
        details: Any = None,
        *,
        trailing_metadata: Mapping[str, str | bytes] | None = None,
        unpack: Callable[[RpcError], Sequence[Any]] | None = None,
    ) -> None:
        super().__init__(status, message, details)
        self.args = (status, message, details)  # which OSError's part of a DeadlineExceeded would not keep
        self.retryable = status in _RETRYABLE
        self._unpack = unpack
        self._rich: Sequence[Any] | None = None
        self.trailing_metadata: Mapping[str, str | bytes] = {} if trailing_metadata is None else trailing_metadata

    @property
    def rich_details(self) -> Sequence[Any]:
        """The messages in the details (:mod:`orbit_net.details`), read when first asked for.

        Empty where there are none, or none that can be read; a message of an unknown type is an ``Any``.
        """
        if self._rich is None:
            if isinstance(self.details, (list, tuple)):
                self._rich = self.details
            else:
                self._rich = () if self._unpack is None else self._unpack(self)
        return self._rich

    def detail(self, kind: type[Detail]) -> Detail | None:
        """Return the first of :attr:`rich_details` that is a ``kind``, or None."""
        return next((detail for detail in self.rich_details if isinstance(detail, kind)), None)

    def __reduce__(self) -> tuple[Any, ...]:
        # `unpack` may refer to a channel: the copy gets its result.
        restore, arguments, state = super().__reduce__()
        state |= {"_rich": self.rich_details, "_unpack": None}
        if isinstance(self.trailing_metadata, MultiDictProxy):  # a view cannot be pickled
            state["trailing_metadata"] = self.trailing_metadata.copy()
        return restore, arguments, state

    def __str__(self) -> str:
        return f"{self.status.name}: {printable(self.message)}" if self.message else self.status.name


class Unavailable(RpcError, NetworkError):
    """A call ended with UNAVAILABLE: no server answered it, or one that was reached says that it cannot now."""


class Refused(Unavailable, ConnectionRefusedError):
    """Nobody listens at the address of the server."""


class DeadlineExceeded(RpcError, OrbitTimeout):
    """A call's time was up; whether the server carried it out is not known."""


class CallReset(RpcError, StreamTerminatedError):
    """The peer has ended a call without a status (RST_STREAM), for a reason other than being UNAVAILABLE."""


_BY_STATUS: Mapping[Status, type[RpcError]] = {
    Status.UNAVAILABLE: Unavailable,
    Status.DEADLINE_EXCEEDED: DeadlineExceeded,
}


class ProtocolError(OrbitError):
    """A rule of HTTP/2 or of gRPC was broken."""


class LocalProtocolError(ProtocolError, GrpclibProtocolError):
    """Our own side asked for something that the protocol does not allow now; nothing was sent."""


class MetadataError(LocalProtocolError, ValueError, TypeError):
    """A pair of metadata cannot be sent: its key or its value is not what HTTP/2 and gRPC take."""


class RemoteProtocolError(ProtocolError):
    """The peer broke the protocol; ``error_code`` is what the GOAWAY to it carries."""

    def __init__(self, message: str, error_code: ErrorCodes = ErrorCodes.PROTOCOL_ERROR) -> None:
        super().__init__(message)
        self.error_code = error_code


class CodecError(OrbitError):
    """A message could not be turned into bytes or back."""


class EncodeError(CodecError):
    """The message has a value that its type cannot carry."""


class MessageTypeError(EncodeError, TypeError):
    """A message is not of the type that its method takes or, with ``answer``, answers with.

    ``expected`` and ``given`` are the names of the types.
    """

    def __init__(self, expected: str, given: str, *, answer: bool = False) -> None:
        super().__init__(f"the method {'answers with' if answer else 'takes'} {expected}, not {given}")
        self.expected = expected
        self.given = given


class DecodeError(CodecError):
    """The bytes are not a valid message of the expected type."""


class StorageError(OrbitError):
    """Durable storage failed; what was not acknowledged may be lost, nothing acknowledged is."""


class StorageDamaged(StorageError):
    """What the disk gives back is not all that was written: nothing of it is used. The text says where, and what to do.

    Files were changed, removed, or replaced by older ones; a crash does none of that.
    """


class RaftError(OrbitError):
    """The consensus layer could not do what was asked."""


class NotLeader(RaftError):
    """This node does not lead; ``leader`` names the node that does, if it is known."""

    def __init__(self, leader: str | None = None) -> None:
        super().__init__(f"the leader is {leader}" if leader else "no leader is known")
        self.leader = leader


class ProposalDropped(RaftError):
    """The proposal was not accepted; it is certain not to be committed."""


class OutcomeUnknown(RaftError):
    """The proposal was appended, and may be committed or not: ask the state machine."""


class TransactionError(OrbitError):
    """A distributed transaction did not go as it was asked to."""


class TransactionAborted(TransactionError):
    """The transaction is undone everywhere, or will be: nothing of it takes effect. The text says why.

    It is ``retryable`` when other transactions were in its way, or a participant was unreachable.
    """

    def __init__(self, *args: object, retryable: bool = False) -> None:
        super().__init__(*args)
        self.retryable = retryable


class TransactionInDoubt(TransactionError):
    """This node cannot tell how the transaction ends: its decision log failed, or it stopped meanwhile.

    The log knows: the coordinator carries out what is in it when it starts again.
    """


class TransactionRefused(TransactionError):
    """An order that cannot be: to an unknown or ended transaction, beyond a limit, or against what was decided."""


class InternalError(OrbitError):
    """An invariant of orbit_net itself is broken: please report it."""
