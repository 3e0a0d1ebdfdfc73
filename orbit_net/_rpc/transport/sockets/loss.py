"""Error messages for a lost connection that are the same on asyncio and trio."""

from __future__ import annotations

import errno
import os
import ssl
from typing import TYPE_CHECKING, Final

import anyio

if TYPE_CHECKING:
    from collections.abc import Iterator


LOST: Final = (anyio.BrokenResourceError, anyio.ClosedResourceError, OSError, ssl.SSLError)
"""The exceptions that a byte stream raises when its connection is lost."""

# Which of these occurs depends on whether a read or a write fails first.
_RESET: Final = frozenset({errno.ECONNRESET, errno.EPIPE, errno.ECONNABORTED, errno.ESHUTDOWN, errno.ENOTCONN})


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
