"""Keeps a message as it was when the program passed it, if the send cannot encode it for the wire yet.

A program may reuse a message or its buffer in another task while a send waits. It may also do so in a blocking
generator, which runs ahead of the event loop. So the message is encoded first, and those bytes are sent later.

Interceptors need the object. They get the original if it is unchanged, and otherwise a copy that is decoded from those
bytes. That check encodes the message again, so it is made only with the built-in codecs, which have no state.
From then on the object is theirs: their changes cannot be told from those of another task, so none is undone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from orbit_net._rpc.codec.codec import AnyCodec


def is_stateless(codec: object) -> bool:
    """Return whether a codec may encode a message more than once, and in any thread. A subclass may not."""
    return "_is_stateless" in vars(type(codec))


def capture(codec: AnyCodec, message: Any, message_type: Any) -> bytes | None:
    """Return the encoding of a message, or None if that has to be left to the send, which also reports errors."""
    if not is_stateless(codec):
        return None
    try:
        return codec.encode(message, message_type)
    except Exception:  # noqa: BLE001 - an interceptor may still replace the message
        return None


def as_captured(codec: AnyCodec, message: Any, message_type: Any, data: bytes) -> Any:
    """Return ``message`` if ``data`` is still its encoding, and otherwise a new message with that content."""
    if not is_stateless(codec) or capture(codec, message, message_type) == data:
        return message
    return codec.decode(data, message_type)
