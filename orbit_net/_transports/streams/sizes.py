"""The size limit of the messages of an actor stream.

An oversized gRPC message ends its whole stream. So the sender checks each one, and fails only that invocation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.model.key import MAX_KEY
from orbit_net._transports.common.model.message import DurableInvocation
from orbit_net._transports.streams.reply_to import PLATFORM
from orbit_net.errors import ConfigurationError
from orbit_net.model import Invocation, InvocationFailure

if TYPE_CHECKING:
    from orbit_net._transports.streams.wire_message import WireMessage

ENVELOPE: Final = 65_536
"""Bytes that a message may have beyond ``max_message``, for node IDs, the actor's key and the call chain."""

WIDEST: Final = 4
"""Bytes of the widest character in UTF-8. Text that fits even so need not be encoded to be measured."""


def utf8_size(text: str) -> int:
    """Return the bytes of a text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode(errors="replace"))


def oversized_result(result: str, limit: int) -> InvocationFailure | None:
    """Return the response that replaces a result of more than ``limit`` bytes, or None if it fits."""
    size = utf8_size(result)
    if size <= limit:
        return None
    return InvocationFailure(f"the result of {size} bytes exceeds max_message ({limit})", PLATFORM)


def check_request(message: WireMessage, limit: int) -> None:
    """Raise :class:`ConfigurationError` if a peer whose ``max_message`` is ``limit`` would not read a message."""
    content = message.content
    if not isinstance(content, Invocation):
        return
    characters = len(content.arguments) + len(content.method) + len(content.reference.addressable_type)
    characters += (1 + len(content.callers)) * 2 * MAX_KEY
    if isinstance(content, DurableInvocation):
        characters += len(content.header)
    if characters * WIDEST > limit and (size := len(message.SerializeToString())) > limit + ENVELOPE:
        raise ConfigurationError(f"its message of {size} bytes exceeds max_message ({limit})")
