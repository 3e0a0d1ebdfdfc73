"""The format in which a client's concurrent invocations, and their results, travel as one message. No I/O.

A batch is only an encoding. Each invocation in it keeps its own message ID and timeout, and is treated as if it had
arrived alone, in that order. So it can be withdrawn or rejected alone, and one that waits delays no other's response.

The text of a batch is a list of fields with NUL between them:

- An invocation has its message ID, its timeout in milliseconds, the actor's type and key, the method, the arguments,
  the header, and the JSON of its trace context or nothing. The key is ``s`` and a string, ``l`` and an integer of 64
  bits, ``i`` and one of 32 bits, or ``n`` for none. The source is that of the stream's handshake.
- Results start with the key and the namespace of their source. Each then has its message ID and its JSON.

Whatever does not fit this format travels in a message of its own: a failure, a large text, or one that has a NUL.
"""

from __future__ import annotations

from functools import lru_cache
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._transports.common.model.convert import MAX_NAME
from orbit_net._transports.common.model.key import MAX_KEY
from orbit_net._transports.common.model.message import DurableInvocation, context_of, new_durable_invocation
from orbit_net._transports.common.model.reference import reference_for
from orbit_net._transports.streams.wire_message import WireMessage
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import Int32Key, Int64Key, Invocation, InvocationValue, NodeId, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net.model import AddressableReference, Key, Message

_MAX_ROW: Final = 4_096
"""Bytes of one invocation or result. For a longer one, a message of its own costs little beside its JSON."""
_MAX_TEXT: Final = 28_000
"""Bytes after which a batch ends. With one more row, it is within any stream's limit, and is decoded in one step."""
MAX_CALLS: Final = 4_096
"""More invocations than fit that text."""
_SEPARATOR: Final = "\0"
_CALL_FIELDS: Final = 8
_MAX_ID: Final = 2**63 - 1


class BatchWriter:
    """Collects the invocations of one batch. ``is_full`` once it takes no more."""

    __slots__ = ("_rows", "_size", "is_full")

    def __init__(self) -> None:
        self._rows: list[str] = []
        self._size = 0.0
        self.is_full = False

    def add(self, message: Message, timeout_ms: int) -> bool:
        """Add a request, and return True, unless it needs a message of its own."""
        invocation = message.content
        if not isinstance(invocation, Invocation) or message.target or message.attempts:
            return False
        if invocation.reason or invocation.callers or invocation.declined or invocation.wrapped:
            return False
        reference = invocation.reference
        if len(invocation.arguments) > _MAX_ROW or len(reference.addressable_type) > MAX_NAME:
            return False
        key = reference.key
        key_text = "s" + key.key if type(key) is StringKey else _key_text(key)
        header = invocation.header if isinstance(invocation, DurableInvocation) else ""
        context = write_json(invocation.context) if invocation.context else ""
        head = f"{message.message_id}\0{timeout_ms}\0{reference.addressable_type}"
        # Not formatted: the member of a ``(str, Enum)`` would become its name.
        row = _SEPARATOR.join((head, key_text, invocation.method, invocation.arguments, header, context))
        size = _size_of(row, _CALL_FIELDS)
        if size > _MAX_ROW:
            return False
        self._rows.append(row)
        self._size += size
        self.is_full = self._size >= _MAX_TEXT
        return True

    def batch(self) -> WireMessage:
        """Return the message."""
        return WireMessage.of_batch(_SEPARATOR.join(self._rows))


def _key_text(key: Key) -> str:
    if isinstance(key, StringKey):
        return "s" + key.key
    if isinstance(key, NoKey):
        return "n"
    return f"l{key.key}" if isinstance(key, Int64Key) else f"i{key.key}"


def _size_of(row: str, fields: int) -> float:
    """Return the bytes of a row and its separator. It is infinite unless the row would be read as those fields."""
    if row.count(_SEPARATOR) >= fields:
        return inf
    try:
        return len(row.encode()) + 1
    except UnicodeEncodeError:  # a lone surrogate
        return inf


def invocations_in(batch: str, source: NodeId | None) -> list[WireMessage]:
    """Return the messages for which a batch from ``source`` stands. Raises :class:`DecodeError`."""
    fields = batch.split(_SEPARATOR, MAX_CALLS * _CALL_FIELDS)
    rows = zip(*[iter(fields)] * _CALL_FIELDS, strict=True)
    messages = []
    try:
        for number, timeout, actor_type, key, method, arguments, header, context in rows:
            trace = _context_in(context) if context else ()
            invocation = new_durable_invocation(_reference(actor_type, key), method, arguments, header, trace)
            message_id = int(number)
            timeout_ms = int(timeout)
            if not (0 < message_id <= _MAX_ID and 0 < timeout_ms <= _MAX_ID):
                raise ValueError("a number is out of range")
            messages.append(WireMessage(message_id, invocation, source, None, 0, timeout_ms))
    except (ValueError, TypeError, ConfigurationError):
        raise DecodeError(f"invalid batch: invocation {len(messages) + 1} is malformed") from None
    return messages


def _reference(actor_type: str, key: str) -> AddressableReference:
    form = key[:1]
    text = key[1:]
    if not 0 < len(actor_type) <= MAX_NAME or len(text) > MAX_KEY:
        raise ValueError("the type or the key has an invalid length")
    match form:
        case "s":
            return reference_for(actor_type, text)
        case "l":
            return reference_for(actor_type, Int64Key(int(text)))
        case "i":
            return reference_for(actor_type, Int32Key(int(text)))
        case "n":
            return reference_for(actor_type, None)
    raise ValueError("the key has an unknown form")


def _context_in(text: str) -> tuple[tuple[str, str], ...]:
    return context_of([tuple(pair) for pair in read_json(text)])


def batch_of_results(responses: Iterable[tuple[WireMessage, int]]) -> tuple[WireMessage, int] | None:
    """Return the batch of the first responses in a backlog, and their number. None if the first must travel alone."""
    rows: list[str] = []
    size = 0.0
    source = None
    for response, _ in responses:
        result = response.content
        if type(result) is not InvocationValue or len(result.value) > _MAX_ROW:
            break
        if rows and response.source is not source and response.source != source:
            break
        row = f"{response.message_id}\0" + result.value
        row_size = _size_of(row, 2)
        if row_size > _MAX_ROW:
            break
        source = response.source
        rows.append(row)
        size += row_size
        if size >= _MAX_TEXT:
            break
    if source is None:
        return None
    name = f"{source.key}\0{source.namespace}"
    if _size_of(name, 2) > _MAX_ROW:
        return None
    return WireMessage.of_batch(_SEPARATOR.join([name, *rows])), len(rows)


def results_in(batch: str) -> tuple[NodeId, Iterator[tuple[int, str]]]:
    """Return the source of a batch of results, and the message ID and JSON of each. Raises :class:`DecodeError`."""
    try:
        key, namespace, *fields = batch.split(_SEPARATOR)
        if len(fields) % 2:
            raise ValueError("a result is incomplete")
        numbers = list(map(int, fields[::2]))
        return _node(key, namespace), zip(numbers, fields[1::2], strict=True)
    except (ValueError, ConfigurationError):
        raise DecodeError("invalid batch of results") from None


_node: Final = lru_cache(64)(NodeId)
