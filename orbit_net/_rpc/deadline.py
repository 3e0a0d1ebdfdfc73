"""Propagates a server call's deadline to the calls that its handler makes."""

from __future__ import annotations

from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.steps import in_steps as in_steps  # its former import path, which must keep working

if TYPE_CHECKING:
    from collections.abc import Iterator


inherited_deadline: Final[ContextVar[float | None]] = ContextVar("orbit_net_deadline", default=None)
"""The deadline of the call being handled, in the event loop's time (``anyio.current_time()``), or None."""


@contextmanager
def detached() -> Iterator[None]:
    """Return a context manager in which outgoing calls do not inherit the deadline of the current server handler.

    Use it for work that may outlast the deadline, such as writing an audit record. The block is still cancelled with
    the handler; work that must survive that needs a task outside the handler.
    """
    token = inherited_deadline.set(None)
    try:
        yield
    finally:
        inherited_deadline.reset(token)
