"""Makes a lost connection look the same on asyncio, uvloop and trio: its error messages, and its attributes."""

from __future__ import annotations

import errno
import os
import ssl
from typing import TYPE_CHECKING, Final, TypeVar

import anyio
from anyio.abc import SocketAttribute

from orbit_net._base.aio.backend import any_loop_runs, may_drop_watchers, running_loop

if TYPE_CHECKING:
    from collections.abc import Iterator

_Value = TypeVar("_Value")

CONNECTION_LIMIT: Final = "check whether the server has reached its limit on connections, in all or from this address"
"""The advice for a connection that the server closes as soon as it has accepted it."""
LOST: Final = (anyio.BrokenResourceError, anyio.ClosedResourceError, OSError, ssl.SSLError)
"""The exceptions that a byte stream raises when its connection is lost."""

# Which of these occurs depends on whether a read or a write fails first.
_RESET: Final = frozenset({errno.ECONNRESET, errno.EPIPE, errno.ECONNABORTED, errno.ESHUTDOWN, errno.ENOTCONN})


def has_lost_socket(stream: anyio.TypedAttributeProvider) -> bool:
    """Return whether this is a stream of anyio whose socket uvloop has taken away, because the connection was lost.

    Reading any attribute of such a stream may fail, and ``send_eof`` raises RuntimeError.
    """
    if not (any_loop_runs() and may_drop_watchers(running_loop())):
        return False
    try:
        raw = stream.extra(SocketAttribute.raw_socket, None)
    except (AttributeError, ValueError):  # the socket is None, or its descriptor is -1
        return True
    return raw is not None and raw.fileno() < 0


def attribute_of(stream: anyio.TypedAttributeProvider, attribute: _Value) -> _Value | None:
    """Return an attribute of a byte stream, or None if it lacks that or has lost its socket."""
    try:
        return stream.extra(attribute, None)
    except (AttributeError, ValueError):
        if has_lost_socket(stream):
            return None
        raise


def describe_loss(error: BaseException) -> str:
    """Return why ``error`` ended a connection, however the event loop has wrapped the system's error."""
    if str(error) and not (isinstance(error, OSError) and error.errno is not None and error.strerror):
        return str(error)  # already explained, by the TLS layer
    for cause in _causes(error):
        if isinstance(cause, OSError) and not isinstance(cause, ssl.SSLError) and cause.errno is not None:
            if cause.errno in _RESET or isinstance(cause, ConnectionResetError):  # the Proactor loop's has EINVAL
                return "the connection was reset by the peer"
            return f"the connection was lost: {cause.strerror or os.strerror(cause.errno)}"
    return str(error) or "the connection was lost"


def _causes(error: BaseException) -> Iterator[BaseException]:
    seen: set[int] = set()
    cause: BaseException | None = error
    while cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        yield cause
        cause = cause.__cause__ or (None if cause.__suppress_context__ else cause.__context__)
