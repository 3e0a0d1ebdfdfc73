"""The callback interface for an actor invocation's response, and the error markers that nodes recognise."""

from __future__ import annotations

import platform
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from orbit_net.model import Content, NodeId


PLATFORM: Final = f"{platform.python_implementation()} {platform.python_version()}"
"""The ``platform`` of this library's ``invocation_response_error`` messages."""

LOST: Final = "orbit_net: lost"
"""The ``platform`` by which a forwarding node reports a lost connection. The method may have run."""

TIMED_OUT: Final = "orbit_net: timed out"
"""The ``platform`` by which a forwarding node reports a timeout. The method may have run."""

DEADLOCK: Final = "orbit_net: deadlock"
"""The platform of a failure that broke a deadlock. The caller gets a retryable ``InvocationFailed``."""


class ReplyTo(Protocol):
    """The receiver of one request's response. Its members never block."""

    @property
    def wanted(self) -> bool:
        """Whether the caller is still waiting."""

    @property
    def until(self) -> float:
        """The caller's deadline on the event loop's clock, or infinity if it is unknown."""

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """Deliver the response. ``source`` is the node that produced it, or None for this one."""
