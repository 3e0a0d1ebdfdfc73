"""What is known of a call that gives its reply alone."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.client.stub import CallFacts


Parameters = ParamSpec("Parameters")
Reply = TypeVar("Reply")

_records: ContextVar[list[CallFacts] | None] = ContextVar("orbit_net_sync_records", default=None)


def with_call(
    method: Callable[Parameters, Reply], /, *args: Parameters.args, **kwargs: Parameters.kwargs
) -> tuple[Reply, CallFacts]:
    """Return the reply of ``method(*args, **kwargs)``, and the call: its metadata, its status and its peer.

    ``method`` is one of a stub that gives one reply; :class:`ConfigurationError` for any other. When the call fails,
    its error has the trailing metadata.

    Example::

        reply, call = with_call(greeter.say, Hello(name="Ada"), timeout=1.0)
        print(call.trailing_metadata["cost"])
    """
    records: list[CallFacts] = []
    token = _records.set(records)
    try:
        reply = method(*args, **kwargs)
    finally:
        _records.reset(token)
    if not records:
        raise ConfigurationError(f"{method!r} has made no call that has one reply")
    return reply, records[-1]


def record(call: CallFacts) -> None:
    """Keep a call that was answered, if :func:`with_call` wants it."""
    records = _records.get()
    if records is not None:
        records.append(call)
