"""A fast-path codec for the commonest messages of an actor stream: simple invocations and their results.

An invocation nests nine protobuf messages, and building those objects dominates the cost of encoding and decoding it.
This codec avoids the objects by reading and writing the bytes directly. It gives the same results as the general
protobuf codec (``tests/transports/streams/test_wire_message.py`` compares the two).

The fast path handles only the canonical layout: each field once, in order, with minimal lengths. It does not handle an
invocation that sets ``callers``, ``declined`` or ``context``. Every message that it does not handle goes to the general
codec.

Counted by cachegrind for client and node together, this codec saves these shares of a whole call's CPU instructions:

- 29 % for a plain actor;
- 18 % for a durable actor on SQLite;
- 6 % for a durable actor on SQLite whose state has 50 objects.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.runtime import lengths, prefix, varint, write
from orbit_net._transports.common.model.message import DurableInvocation, new_invocation
from orbit_net._transports.common.model.reference import new_reference, new_string_key
from orbit_net.codec import Codec
from orbit_net.errors import OrbitError
from orbit_net.model import (
    AddressableReferenceConverter,
    Invocation,
    InvocationReason,
    InvocationValue,
    MessageTargetConverter,
    NodeIdConverter,
    StringKey,
)
from orbit_net.proto.orbit.shared import AddressableReferenceProto, MessageProto, MessageTargetProto, NodeIdProto

if TYPE_CHECKING:
    from orbit_net.model import AddressableReference, Content, NodeId, Target


_CODEC: Final = Codec()
_MASK: Final = 2**64 - 1

# Tags, which are field number * 8 + wire type: of MessageProto, of its content, and of an invocation.
_ID, _SOURCE, _TARGET, _CONTENT, _ATTEMPTS = 0x08, 0x12, 0x1A, 0x22, 0x28
_TIMEOUT, _LEASE, _CLIENT = b"\xa0\x06", b"\xa8\x06", b"\xba\x06"
_REQUEST, _RESPONSE, _VALUE = 0x22, 0x2A, 0x0A
_REFERENCE, _METHOD, _ARGUMENTS, _REROUTED = 0x0A, 0x12, 0x1A, b"\x20\x01"
_DURABLE = b"\xba\x06"
_BATCH = b"\xc2\x06"
_ACTOR_TYPE, _KEY, _STRING_KEY = 0x0A, 0x12, 0x0A

_SHORT_KEY: Final = 64
"""Maximum length of a key whose encoding is cached."""


class _OtherFormError(Exception):
    """The message is not in the canonical layout. It may still be valid."""


# --- writing ---------------------------------------------------------------------------------------

_SHORT: Final = {tag: lengths(tag) for tag in (_REFERENCE, _METHOD, _ARGUMENTS, _CONTENT, _RESPONSE)}
"""The encoded tag and length of each value shorter than 128 bytes."""


def written_short(
    message_id: int,
    content: Content,
    source: NodeId | None,
    target: Target | None,
    attempts: int,
    timeout_ms: int,
    lease: int,
    client: str,
) -> bytes | None:
    """Encode a message, or return None if it needs the general codec.

    Raises :class:`ValueError` for text that protobuf cannot encode.
    """
    if isinstance(content, Invocation) and not (content.callers or content.declined or content.context):
        body = _field(_REQUEST, _invocation(content))
    elif isinstance(content, InvocationValue):
        value = content.value.encode()
        size = len(value)
        if 0 < size < 126:  # hot path: both lengths take one byte
            body = b"%c%c%c%c%b" % (_RESPONSE, size + 2, _VALUE, size, value)
        else:
            body = _field(_RESPONSE, _field(_VALUE, value) if value else b"")
    else:
        return None
    data = [b"\x08" + _varint(message_id) if message_id else b"", _route_fields(source, target), _field(_CONTENT, body)]
    if attempts:
        data += b"\x28", _varint(attempts)
    if timeout_ms:
        data += _TIMEOUT, _varint(timeout_ms)
    if lease:
        data += _LEASE, _varint(lease)
    if client:
        name = client.encode()
        data += _CLIENT, write(len(name)), name
    return b"".join(data)


def written_batch(text: str) -> bytes:
    """Encode a message that has only the field ``batch``."""
    data = text.encode()
    return _BATCH + write(len(data)) + data


def _field(tag: int, data: bytes) -> bytes:
    size = len(data)
    return _SHORT[tag][size] + data if size < 128 else b"%c%b%b" % (tag, write(size), data)


def _varint(value: int) -> bytes:
    # Message IDs and timeouts usually take two or three bytes.
    if 16_383 < value < 2_097_152:
        return bytes((value & 127 | 128, value >> 7 & 127 | 128, value >> 14))
    if 127 < value < 16_384:
        return bytes((value & 127 | 128, value >> 7))
    return write(value & _MASK)


def _invocation(content: Invocation) -> bytes:
    reference, arguments = content.reference, content.arguments.encode()
    key = reference.key
    # Do not cache long keys.
    name = _name.__wrapped__ if isinstance(key, StringKey) and len(key.key) > _SHORT_KEY else _name
    data = name(reference) + _field(_METHOD, content.method.encode())
    if arguments:
        data += _field(_ARGUMENTS, arguments)
    if content.reason:
        data += _REROUTED
    if isinstance(content, DurableInvocation) and content.header:
        header = content.header.encode()
        data += _DURABLE + write(len(header)) + header
    return data


# --- reading ---------------------------------------------------------------------------------------


def read_short(data: bytes) -> tuple[int, Content, NodeId | None, Target | None, int, int, int, str] | None:
    """Decode a message into the arguments of :func:`written_short`, or return None if it needs the general codec."""
    # Reads may overrun the data; that is checked at the end.
    try:
        return _message(data)
    except (_OtherFormError, IndexError, ValueError, OrbitError):
        return None


def read_batch(data: bytes) -> str | None:
    """Invert :func:`written_batch`, or return None for any other message."""
    if not data.startswith(_BATCH):
        return None
    try:
        begin, end = _span(data, 1, _BATCH[1])
        return data[begin:].decode() if end == len(data) else None
    except (IndexError, ValueError, OrbitError):
        return None


def _message(data: bytes) -> tuple[int, Content, NodeId | None, Target | None, int, int, int, str]:
    number, at, source, target = 0, 0, None, None
    if data[0] == _ID:
        number, at = _number(data, 1)
    # Hot path: a length of one byte is read here, without a call of _span().
    if data[at] == _SOURCE:
        size = data[at + 1]
        begin, at = (at + 2, at + 2 + size) if size < 128 else _span(data, at, _SOURCE)
        source = _node(data[begin:at])
    if data[at] == _TARGET:
        size = data[at + 1]
        begin, at = (at + 2, at + 2 + size) if size < 128 else _span(data, at, _TARGET)
        target = _target(data[begin:at])
    begin, at = _span(data, at, _CONTENT)
    content = _content(data, begin, at)
    attempts, timeout, lease, client = 0, 0, 0, ""
    end = len(data)
    if at < end:
        if data[at] == _ATTEMPTS:
            attempts, at = _number(data, at + 1)
        if data[at : at + 2] == _TIMEOUT:
            timeout, at = _number(data, at + 2)
    if at < end:
        if data[at : at + 2] == _LEASE:
            lease, at = _number(data, at + 2)
        if data[at : at + 2] == _CLIENT:
            begin, at = _span(data, at + 1, _CLIENT[1])
            client = data[begin:at].decode()
    if at != end:
        raise _OtherFormError
    return number, content, source, target, attempts, timeout, lease, client


def _content(data: bytes, at: int, end: int) -> Content:
    tag, size = data[at], end - at - 2
    if 2 < size < 128 and data[at + 1] == size:  # hot path: a short content, whose lengths take one byte
        if tag == _REQUEST:
            return _request(data, at + 2, end)
        if tag == _RESPONSE and data[at + 2] == _VALUE and data[at + 3] == size - 2:
            return InvocationValue(data[at + 4 : end].decode())
    if tag == _REQUEST:
        begin, after = _span(data, at, _REQUEST)
        if after == end:
            return _request(data, begin, end)
    begin, after = _span(data, at, _RESPONSE)
    if begin == end:
        return InvocationValue("")
    begin, last = _span(data, begin, _VALUE)
    if not last == after == end:
        raise _OtherFormError
    return InvocationValue(data[begin:end].decode())


def _request(data: bytes, at: int, end: int) -> Invocation:
    begin, at = _span(data, at, _REFERENCE)
    name = _reference if at - begin < 128 else _reference.__wrapped__
    reference = name(data[begin:at])
    begin, at = _span(data, at, _METHOD)
    method, arguments = data[begin:at].decode(), ""
    if at < end and data[at] == _ARGUMENTS:
        begin, at = _span(data, at, _ARGUMENTS)
        arguments = data[begin:at].decode()
    if at == end:
        return new_invocation(Invocation, reference, method, arguments, None)
    reason = InvocationReason.INVOCATION
    if at < end and data[at : at + 2] == _REROUTED:
        at, reason = at + 2, InvocationReason.REROUTED
    if at == end:
        return Invocation(reference, method, arguments, reason)
    if data[at : at + 2] != _DURABLE:
        raise _OtherFormError
    begin, at = _span(data, at + 1, _DURABLE[1])
    if not begin < at == end:
        raise _OtherFormError
    return DurableInvocation(reference, method, arguments, reason, header=data[begin:at].decode())


def _number(data: bytes, at: int) -> tuple[int, int]:
    """Return the non-negative varint at ``at``, and the offset after it."""
    first = data[at]
    if first < 128:
        return first, at + 1
    second = data[at + 1]
    if second < 128:
        return first & 127 | second << 7, at + 2
    third = data[at + 2]
    if third < 128:
        return first & 127 | (second & 127) << 7 | third << 14, at + 3
    value, at = varint(data, at)
    if value >> 63:
        raise _OtherFormError
    return value, at


def _span(data: bytes, at: int, tag: int) -> tuple[int, int]:
    """Return the start and end of the value of the field at ``at``, which must have ``tag``."""
    if data[at] != tag:
        raise _OtherFormError
    size = data[at + 1]
    if size < 128:
        return at + 2, at + 2 + size
    size, begin = prefix(data, at + 1)
    return begin, begin + size


# --- names -----------------------------------------------------------------------------------------

# The same few names recur, so they are cached. Long ones are not, which bounds the memory.


@lru_cache(1_024)
def _route_fields(source: NodeId | None, target: Target | None) -> bytes:
    """Encode the source and target fields."""
    proto = MessageProto(
        source=None if source is None else NodeIdConverter.to_proto(source),
        target=None if target is None else MessageTargetConverter.to_proto(target),
    )
    return _CODEC.encode(proto, MessageProto)


@lru_cache(4_096)
def _name(reference: AddressableReference) -> bytes:
    """Encode the actor reference field."""
    proto = AddressableReferenceConverter.to_proto(reference)
    return _field(_REFERENCE, _CODEC.encode(proto, AddressableReferenceProto))


@lru_cache(1_024)
def _node(data: bytes) -> NodeId:
    return NodeIdConverter.from_proto(_CODEC.decode(data, NodeIdProto))


@lru_cache(1_024)
def _target(data: bytes) -> Target:
    return MessageTargetConverter.from_proto(_CODEC.decode(data, MessageTargetProto))


@lru_cache(4_096)
def _reference(data: bytes) -> AddressableReference:
    # A node may have more actors than the cache holds. Most have a string key, and are too short to exceed a limit.
    end = len(data)
    if end < 128:
        begin, at = _span(data, 0, _ACTOR_TYPE)
        if begin < at <= end - 4 and data[at : at + 4] == bytes((_KEY, end - at - 2, _STRING_KEY, end - at - 4)):
            return new_reference(data[begin:at].decode(), new_string_key(data[at + 4 :].decode()))
    return AddressableReferenceConverter.from_proto(_CODEC.decode(data, AddressableReferenceProto))
