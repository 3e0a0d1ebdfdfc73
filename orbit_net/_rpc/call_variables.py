"""The context variables that belong to one server call: the call, its caller's identity and its deadline.

A task inherits the variables of the task that starts it. That is right for the work of one call. A task that serves
many calls, such as an actor's, would keep those of its first caller. It must replace them, with :func:`adopt`.
"""

from __future__ import annotations

from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterator

handled_call: Final[ContextVar[Any]] = ContextVar("orbit_net_call", default=None)
"""The ``ServerStream`` of the call being handled, or None."""

caller_identity: Final[ContextVar[Any]] = ContextVar("orbit_net_identity", default=None)
"""The authenticated caller of that call, :data:`FORWARDED`, or None."""

FORWARDED: Final = object()
"""In place of the identity, in an actor's turn whose caller only another node has authenticated."""

inherited_deadline: Final[ContextVar[float | None]] = ContextVar("orbit_net_deadline", default=None)
"""The deadline of that call, in the event loop's time (``anyio.current_time()``), or None."""

CallVariables: TypeAlias = "tuple[Any, Any] | None"
"""A call and its caller's identity, or None outside any call."""


def capture() -> CallVariables:
    """Return the current call's variables, for another task that will work for this call."""
    call = handled_call.get()
    return None if call is None else (call, caller_identity.get())


def adopt(variables: CallVariables) -> None:
    """Make the current task work for another call, or for none. It inherits no deadline."""
    call, identity = variables or (None, None)
    handled_call.set(call)
    caller_identity.set(identity)
    inherited_deadline.set(None)


@contextmanager
def outside_call() -> Iterator[None]:
    """Hide the current call from this block, and from the tasks that it starts."""
    tokens = handled_call.set(None), caller_identity.set(None), inherited_deadline.set(None)
    try:
        yield
    finally:
        for token in tokens:
            token.var.reset(token)
