"""Refuses the invocations that rely on a guarantee which only a durable actor can give."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.model.message import DurableInvocation
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from orbit_net.model import Invocation

_DEMANDS: Final = {
    4: "has an idempotency key",
    6: "belongs to a transaction of durable actors",
    3: "repeats a call that may have run",
}
"""By their position in the durable header, the items that ask for such a guarantee if they are set."""


def check_needs_no_state(invocation: Invocation) -> None:
    """Raise :class:`InvocationFailed` if running an invocation without stored receipts could apply it twice."""
    if not isinstance(invocation, DurableInvocation) or not invocation.header:
        return
    try:
        items = read_json(invocation.header)
    except ValueError:
        items = None
    if not isinstance(items, list):
        raise InvocationFailed("the invocation was not run: its durable header is invalid")
    for position, demand in _DEMANDS.items():
        if position < len(items) and items[position]:
            raise InvocationFailed(
                f"the invocation was not run: it {demand}, which only a durable actor on an OrbitNode can honour"
            )
