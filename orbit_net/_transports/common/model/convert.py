"""Protobuf converters for actor keys and references, node IDs, timestamps, leases and node descriptions.

Each converter has ``to_proto`` and its inverse ``from_proto``. For a missing or invalid field, ``from_proto`` raises
:class:`~orbit_net.errors.DecodeError`, whose message starts with the field's path, such as
``NodeInfoProto.lease.expires_at``.

The converters do not check the class of a message, since a project may pass messages that it has generated from its own
copy of the protos. They detect an argument of the wrong type by a missing attribute instead.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import TYPE_CHECKING, Final, TypeVar

from orbit_net._base.node_id import NodeId
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument
from orbit_net._transports.common.model.info import NodeCapabilities, NodeInfo, NodeStatus
from orbit_net._transports.common.model.key import MAX_KEY, Int32Key, Int64Key, NoKey, StringKey
from orbit_net._transports.common.model.lease import AddressableLease, NodeLease
from orbit_net._transports.common.model.reference import AddressableReference, NamespacedAddressableReference
from orbit_net.errors import ConfigurationError, DecodeError, EncodeError
from orbit_net.proto.google.protobuf import Timestamp
from orbit_net.proto.orbit.shared import (
    AddressableLeaseProto,
    AddressableReferenceProto,
    KeyProto,
    NamespacedAddressableReferenceProto,
    NodeCapabilitiesProto,
    NodeIdProto,
    NodeInfoProto,
    NodeLeaseProto,
    NodeStatusProto,
    NoKeyProto,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    import betterproto2

    from orbit_net._transports.common.model.key import Key


MAX_NAME: Final = 512
"""Maximum length of a node ID or actor type received from a peer: twice that of a DNS name."""

Proto = TypeVar("Proto")
Value = TypeVar("Value")

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_LAST_SECOND: Final = int((datetime.max.replace(tzinfo=UTC) - _EPOCH).total_seconds())
_FIRST_SECOND: Final = int((datetime.min.replace(tzinfo=UTC) - _EPOCH).total_seconds())


def required(field: str, convert: Callable[[Proto], Value], part: Proto | None) -> Value:
    """Convert a required submessage, and prefix the path in any error with ``field``."""
    if part is None:
        raise DecodeError(f"{field}: it is missing")
    try:
        return convert(part)
    except DecodeError as error:
        # Drop the submessage's type name from the inner path.
        path, colon, reason = str(error).partition(":")
        inner = "".join(path.partition(".")[1:])
        raise DecodeError(f"{field}{inner}{colon}{reason}") from error


def built(field: str, build: Callable[[], Value]) -> Value:
    """Return ``build()``, converting its validation error to a :class:`DecodeError` for ``field``."""
    try:
        return build()
    except ConfigurationError as error:
        raise DecodeError(f"{field}: {error}") from error


def _limit(field: str, text: str, limit: int) -> None:
    """Reject an overlong name. Names are retained long after their message."""
    if len(text) > limit:
        raise DecodeError(f"{field}: it has {len(text)} characters; at most {limit} are allowed")


@set_module("orbit_net.model")
class TimestampConverter:
    """Converts an aware ``datetime`` to and from ``google.protobuf.Timestamp``, truncating to microseconds."""

    @staticmethod
    def to_proto(moment: datetime) -> Timestamp:
        """Encode a datetime. Raises :class:`EncodeError` if it has no time zone."""
        if not hasattr(moment, "utcoffset"):
            raise invalid_argument("moment", moment, "a datetime with a time zone")
        if moment.utcoffset() is None:
            raise EncodeError(f"cannot encode {moment!r}: it has no time zone")
        since = moment - _EPOCH
        return Timestamp(seconds=since.days * 86_400 + since.seconds, nanos=since.microseconds * 1_000)

    @staticmethod
    def from_proto(message: Timestamp) -> datetime:
        """Decode a timestamp as UTC. Seconds or nanos out of range are an error."""
        if not hasattr(message, "nanos"):
            raise invalid_argument("message", message, "a Timestamp")
        if not 0 <= message.nanos <= 999_999_999:
            raise DecodeError(f"Timestamp.nanos: it is {message.nanos}; it must be from 0 to 999999999")
        if not _FIRST_SECOND <= message.seconds <= _LAST_SECOND:
            raise DecodeError(f"Timestamp.seconds: it is {message.seconds}; it must be within the years 1 to 9999")
        return _EPOCH + timedelta(seconds=message.seconds, microseconds=message.nanos // 1_000)


def _moment(value: datetime) -> datetime:
    """Check a time that betterproto2 has unwrapped from its Timestamp."""
    if value.utcoffset() is None:
        raise DecodeError("Timestamp: it has no time zone")
    return value


@set_module("orbit_net.model")
class KeyConverter:
    """Converts an actor :data:`Key` to and from ``KeyProto``."""

    @staticmethod
    def to_proto(key: Key) -> KeyProto:
        """Encode an actor key."""
        match key:
            case StringKey():
                return KeyProto(string_key=key.key)
            case Int32Key():
                return KeyProto(int32_key=key.key)
            case Int64Key():
                return KeyProto(int64_key=key.key)
            case NoKey():
                return KeyProto(no_key=NoKeyProto())
        raise invalid_argument("key", key, "a StringKey, Int32Key, Int64Key or NoKey")

    @staticmethod
    def from_proto(message: KeyProto) -> Key:
        """Decode an actor key."""
        if not hasattr(message, "string_key"):
            raise invalid_argument("message", message, "a KeyProto")
        if message.string_key is not None:
            _limit("KeyProto.string_key", message.string_key, MAX_KEY)
            return StringKey(message.string_key)
        if message.int64_key is not None:
            return built("KeyProto.int64_key", lambda: Int64Key(message.int64_key or 0))
        if message.int32_key is not None:
            return built("KeyProto.int32_key", lambda: Int32Key(message.int32_key or 0))
        if message.no_key is not None:
            return NoKey()
        raise DecodeError("KeyProto.key: no field of the oneof is set")


@set_module("orbit_net.model")
class NodeIdConverter:
    """Converts :class:`NodeId` to and from ``NodeIdProto``."""

    @staticmethod
    def to_proto(node_id: NodeId) -> NodeIdProto:
        """Encode a node ID."""
        if not hasattr(node_id, "namespace"):
            raise invalid_argument("node_id", node_id, "a NodeId")
        return NodeIdProto(key=node_id.key, namespace=node_id.namespace)

    @staticmethod
    def from_proto(message: NodeIdProto) -> NodeId:
        """Decode a node ID."""
        if not hasattr(message, "namespace"):
            raise invalid_argument("message", message, "a NodeIdProto")
        field = "NodeIdProto.key" if not message.key else "NodeIdProto"
        return built(field, lambda: _node_id(message.key, message.namespace))


@lru_cache(1_024)  # all messages repeat the same few node IDs
def _node_id(key: str, namespace: str) -> NodeId:
    _limit("NodeIdProto", key + namespace, MAX_NAME)
    return NodeId(key, namespace)


@set_module("orbit_net.model")
class AddressableReferenceConverter:
    """Converts :class:`AddressableReference` to and from ``AddressableReferenceProto``."""

    @staticmethod
    def to_proto(reference: AddressableReference) -> AddressableReferenceProto:
        """Encode an actor reference."""
        if not hasattr(reference, "addressable_type"):
            raise invalid_argument("reference", reference, "an AddressableReference")
        key = KeyConverter.to_proto(reference.key)
        return AddressableReferenceProto(reference.addressable_type, key)

    @staticmethod
    def from_proto(message: AddressableReferenceProto) -> AddressableReference:
        """Decode an actor reference."""
        if not hasattr(message, "addressable_type"):
            raise invalid_argument("message", message, "an AddressableReferenceProto")
        key = required("AddressableReferenceProto.key", KeyConverter.from_proto, message.key)
        # In proto3, an omitted string arrives as an empty one.
        if not message.addressable_type:
            raise DecodeError("AddressableReferenceProto.addressable_type: it is empty")
        _limit("AddressableReferenceProto.addressable_type", message.addressable_type, MAX_NAME)
        return AddressableReference(message.addressable_type, key)


@set_module("orbit_net.model")
class NamespacedAddressableReferenceConverter:
    """Converts :class:`NamespacedAddressableReference` to and from ``NamespacedAddressableReferenceProto``."""

    @staticmethod
    def to_proto(named: NamespacedAddressableReference) -> NamespacedAddressableReferenceProto:
        """Encode a namespaced actor reference."""
        reference = AddressableReferenceConverter.to_proto(named.addressable_reference)
        return NamespacedAddressableReferenceProto(namespace=named.namespace, addressable_reference=reference)

    @staticmethod
    def from_proto(message: NamespacedAddressableReferenceProto) -> NamespacedAddressableReference:
        """Decode a namespaced actor reference."""
        field = "NamespacedAddressableReferenceProto.addressable_reference"
        convert = AddressableReferenceConverter.from_proto
        reference = required(field, convert, message.addressable_reference)
        return NamespacedAddressableReference(message.namespace, reference)


@set_module("orbit_net.model")
class AddressableLeaseConverter:
    """Converts :class:`AddressableLease` to and from ``AddressableLeaseProto``."""

    @staticmethod
    def to_proto(lease: AddressableLease) -> AddressableLeaseProto:
        """Encode an actor lease."""
        return AddressableLeaseProto(
            reference=AddressableReferenceConverter.to_proto(lease.reference),
            node_id=NodeIdConverter.to_proto(lease.node_id),
            expires_at=lease.expires_at,
            renew_at=lease.renew_at,
        )

    @staticmethod
    def from_proto(message: AddressableLeaseProto) -> AddressableLease:
        """Decode an actor lease."""
        name = "AddressableLeaseProto"
        reference = required(f"{name}.reference", AddressableReferenceConverter.from_proto, message.reference)
        node_id = required(f"{name}.node_id", NodeIdConverter.from_proto, message.node_id)
        expires_at = required(f"{name}.expires_at", _moment, message.expires_at)
        renew_at = required(f"{name}.renew_at", _moment, message.renew_at)
        return built(f"{name}.renew_at", lambda: AddressableLease(reference, node_id, expires_at, renew_at))


@set_module("orbit_net.model")
class NodeLeaseConverter:
    """Converts :class:`NodeLease` to and from ``NodeLeaseProto``."""

    @staticmethod
    def to_proto(lease: NodeLease) -> NodeLeaseProto:
        """Encode a node lease."""
        return NodeLeaseProto(
            node_id=NodeIdConverter.to_proto(lease.node_id),
            expires_at=lease.expires_at,
            renew_at=lease.renew_at,
            challenge_token=lease.challenge_token,
        )

    @staticmethod
    def from_proto(message: NodeLeaseProto) -> NodeLease:
        """Decode a node lease."""
        node_id = required("NodeLeaseProto.node_id", NodeIdConverter.from_proto, message.node_id)
        expires_at = required("NodeLeaseProto.expires_at", _moment, message.expires_at)
        renew_at = required("NodeLeaseProto.renew_at", _moment, message.renew_at)
        token = message.challenge_token
        return built("NodeLeaseProto.renew_at", lambda: NodeLease(node_id, expires_at, renew_at, token))


@set_module("orbit_net.model")
class NodeCapabilitiesConverter:
    """Converts :class:`NodeCapabilities` to and from ``NodeCapabilitiesProto``."""

    @staticmethod
    def to_proto(capabilities: NodeCapabilities) -> NodeCapabilitiesProto:
        """Encode a node's capabilities."""
        return NodeCapabilitiesProto(
            addressable_types=list(capabilities.addressable_types),
            max_addressables=capabilities.max_addressables,
            tags=dict(capabilities.tags),
        )

    @staticmethod
    def from_proto(message: NodeCapabilitiesProto) -> NodeCapabilities:
        """Decode a node's capabilities."""
        types, limit, tags = tuple(message.addressable_types), message.max_addressables, message.tags
        return built("NodeCapabilitiesProto", lambda: NodeCapabilities(types, limit, tags))


@set_module("orbit_net.model")
class NodeStatusConverter:
    """Converts :class:`NodeStatus` to and from ``NodeStatusProto``."""

    @staticmethod
    def to_proto(status: NodeStatus) -> NodeStatusProto:
        """Encode a node status."""
        return NodeStatusProto(int(status))

    @staticmethod
    def from_proto(message: NodeStatusProto) -> NodeStatus:
        """Decode a node status. Raises :class:`DecodeError` for an unknown value, rather than assume it is active."""
        return number_of(NodeStatus, "NodeStatusProto", message)


Number = TypeVar("Number", bound=int)


def number_of(kind: type[Number], name: str, message: betterproto2.Enum) -> Number:
    """Convert a protobuf enum value to the member of ``kind``. Raises :class:`DecodeError` if it is unknown."""
    try:
        return kind(int(message))
    except ValueError:
        raise DecodeError(f"{name}: unknown enum value {int(message)}") from None


@set_module("orbit_net.model")
class NodeInfoConverter:
    """Converts :class:`NodeInfo` to and from ``NodeInfoProto``."""

    @staticmethod
    def to_proto(info: NodeInfo) -> NodeInfoProto:
        """Encode a node description."""
        return NodeInfoProto(
            id=NodeIdConverter.to_proto(info.id),
            url=info.url,
            port=info.port,
            capabilities=NodeCapabilitiesConverter.to_proto(info.capabilities),
            status=NodeStatusConverter.to_proto(info.status),
            lease=None if info.lease is None else NodeLeaseConverter.to_proto(info.lease),
        )

    @staticmethod
    def from_proto(message: NodeInfoProto) -> NodeInfo:
        """Decode a node description. Omitted capabilities are empty."""
        node_id = required("NodeInfoProto.id", NodeIdConverter.from_proto, message.id)
        offered = message.capabilities or NodeCapabilitiesProto()
        capabilities = required("NodeInfoProto.capabilities", NodeCapabilitiesConverter.from_proto, offered)
        status = required("NodeInfoProto.status", NodeStatusConverter.from_proto, message.status)
        lease = message.lease and required("NodeInfoProto.lease", NodeLeaseConverter.from_proto, message.lease)
        if not message.url:
            raise DecodeError("NodeInfoProto.url: it is empty")
        return built(
            "NodeInfoProto.lease" if 0 < message.port < 65_536 else "NodeInfoProto.port",
            lambda: NodeInfo(node_id, message.url, message.port, capabilities, status, lease or None),
        )
