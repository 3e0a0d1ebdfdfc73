"""Propagates a server call's deadline to the calls that its handler makes."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.call_variables import handled_call
from orbit_net._rpc.call_variables import inherited_deadline as inherited_deadline

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.errors import OrbitError


_INHERITED: Final = (
    "the deadline was inherited from a server call; to outlast that, make this call in orbit_net.client.detached()"
)


def note_inherited(error: OrbitError) -> None:
    """Say in ``str(error)`` that an inherited deadline caused it. Its message stays, since programs pass that on."""
    error._hint = f"; {_INHERITED}"  # noqa: SLF001 - not public


def binding_deadline() -> float | None:
    """Return the inherited deadline for a call with a timeout of its own: None once the server call has succeeded.

    A call without a timeout always takes :data:`inherited_deadline`, because nothing else would end it.
    """
    call = handled_call.get()
    return None if call is not None and call._call_state.has_succeeded else inherited_deadline.get()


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
