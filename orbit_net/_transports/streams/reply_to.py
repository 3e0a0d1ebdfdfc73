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

BACKED_OFF: Final = "orbit_net: backed off"
"""The platform of a call that was not run, because its method has just blocked the node. The runtime does not retry."""

SAVE_FAILED: Final = "orbit_net: save failed"
"""The platform of a turn whose changes were certainly not saved."""

STALE: Final = "orbit_net: stale"
"""The platform of a turn that was not saved because its record had changed. The next activation may succeed."""

SAVE_IN_DOUBT: Final = "orbit_net: save in doubt"
"""The platform of a turn whose changes may have been saved."""

SETTLED: Final = "orbit_net: settled"
"""The platform of a method's failure that also holds for all earlier attempts of the call."""

CONFLICT: Final = "orbit_net: transaction conflict"
"""The platform of a transaction that was aborted and may be retried."""

ABORTED: Final = "orbit_net: transaction aborted"
"""The platform of a transaction that was aborted because one of its calls failed."""

BLOCKED: Final = "the method blocked the event loop until its node lost its lease"
"""The description of a LOST invocation that may stop the next node too. Stored reminders have it as their error."""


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
