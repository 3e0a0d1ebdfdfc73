"""An interceptor that logs the method, status and duration of each call."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, TypeVar

import anyio
from grpclib.const import Status

from orbit_net._base.log.escape import printable, shortened
from orbit_net._base.public import set_module
from orbit_net._rpc.interceptor import Call

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


AnyCall = TypeVar("AnyCall", bound=Call)


@set_module("orbit_net.interceptors")
class CallLogging:
    """A client or server interceptor that logs the method, status and duration of each call when it ends.

    Calls that end with OK are logged at ``level``, and all others at ``failure_level`` with their status message, which
    is quoted and cut after 16,384 characters because it may come from the peer.
    Payloads and metadata are never logged. Records go to ``logger``, by
    default ``orbit_net.calls``.
    """

    def __init__(
        self,
        logger: logging.Logger | None = None,
        *,
        level: int = logging.INFO,
        failure_level: int = logging.WARNING,
    ) -> None:
        self._logger = logger or logging.getLogger("orbit_net.calls")
        self._level = level
        self._failure_level = failure_level

    async def __call__(self, call: AnyCall, proceed: Callable[[AnyCall], Awaitable[None]], /) -> None:
        """Start timing the call, and log it when it ends."""
        begun = anyio.current_time()
        method = printable(call.method)  # untrusted text

        def log(status: Status, text: str | None) -> None:
            took = 1_000 * (anyio.current_time() - begun)
            if status is Status.OK:
                self._logger.log(self._level, "%s OK in %.1f ms", method, took)
            else:
                text = shortened(text or "")
                self._logger.log(self._failure_level, "%s %s in %.1f ms: %r", method, status.name, took, text)

        # Not after proceed(): on a client that returns when the call has begun, and has no status yet.
        call.on_end(log)
        await proceed(call)

    def __repr__(self) -> str:
        return f"<CallLogging to {self._logger.name!r}>"
