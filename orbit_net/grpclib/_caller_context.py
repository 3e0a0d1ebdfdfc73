"""Runs the handlers of a ``ChannelFor`` with the context variables of their callers.

grpclib's in-memory transport starts a handler from a callback that the calling task has scheduled. So the handler gets
a copy of that task's context, and tests rely on it to pass values to their services. A variable that the caller has not
set keeps the value that it had when the ``ChannelFor`` was opened, for example in a fixture.
"""

from __future__ import annotations

from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from orbit_net._rpc.client.lifecycle import Call
    from orbit_net.server import ServerStream

__all__ = ["Caller", "CallerContexts"]


class CallerContexts:
    """The contexts of the calls that have started, and whose requests have not reached the server yet."""

    def __init__(self) -> None:
        self.pending: dict[Caller, Context] = {}
        self._opener = copy_context()

    def take(self, served: ServerStream[Any, Any]) -> Context | None:
        """Return the context of the client's call that has the same HTTP/2 stream as ``served``."""
        stream_id = getattr(served._call_state.stream, "id", None)
        for caller in self.pending:
            stream: Any = caller.call.stream
            # A stream of an earlier connection may have the same ID, but has failed.
            if stream is not None and stream.failure is None and stream.id == stream_id:
                context = self._opener.copy()
                for variable, value in self.pending.pop(caller).items():
                    context.run(variable.set, value)
                return context
        return None


class Caller:
    """The watcher of one call, which records the context in which the call starts."""

    call: Call

    def __init__(self, contexts: CallerContexts) -> None:
        self._contexts = contexts

    def begun(self) -> None:
        """Record the context of the task that sends the request."""
        self._contexts.pending[self] = copy_context()

    def ended(self, _: object) -> None:
        """Drop the context, if no handler has taken it."""
        self._contexts.pending.pop(self, None)
