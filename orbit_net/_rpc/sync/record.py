""":func:`with_call`: access to the metadata, status and peer of a blocking call with a unary response."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.client.stub import CallInfo


Parameters = ParamSpec("Parameters")
Reply = TypeVar("Reply")

_records: ContextVar[list[CallInfo] | None] = ContextVar("orbit_net_sync_records", default=None)


def with_call(
    method: Callable[Parameters, Reply], /, *args: Parameters.args, **kwargs: Parameters.kwargs
) -> tuple[Reply, CallInfo]:
    """Call ``method(*args, **kwargs)``, and return its response with the call's metadata, status and peer.

    Raises :class:`ConfigurationError` unless ``method`` is a stub method with a unary response. If the call fails, the
    error has the trailing metadata.

    Example::

        reply, call = with_call(greeter.say, Hello(name="Ada"), timeout=1.0)
        print(call.trailing_metadata["cost"])
    """
    records: list[CallInfo] = []
    token = _records.set(records)
    try:
        reply = method(*args, **kwargs)
    finally:
        _records.reset(token)
    if not records:
        raise ConfigurationError(f"with_call() needs a blocking stub method with a unary response, not {method!r}")
    return reply, records[-1]


def record(call: CallInfo) -> None:
    """Record a completed call, if it runs inside :func:`with_call`."""
    records = _records.get()
    if records is not None:
        records.append(call)
