"""Pure-Python counterparts of the few names in grpcio's C extension that other packages use."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Final, NamedTuple

from orbit_net._base.public import set_module


class _Metadatum(NamedTuple):
    """One pair of received metadata."""

    key: str
    value: str | bytes


class CompositeChannelCredentials:
    """Marks the content of channel credentials that include call credentials."""


class ChannelArgKey:
    """The names of some channel options, as bytes."""

    default_authority = b"grpc.default_authority"
    enable_census = b"grpc.census"
    http2_initial_sequence_number = b"grpc.http2.initial_sequence_number"
    max_concurrent_streams = b"grpc.max_concurrent_streams"
    max_receive_message_length = b"grpc.max_receive_message_length"
    max_send_message_length = b"grpc.max_send_message_length"
    primary_user_agent_string = b"grpc.primary_user_agent"
    secondary_user_agent_string = b"grpc.secondary_user_agent"
    ssl_session_cache = b"grpc.ssl_session_cache"
    ssl_target_name_override = b"grpc.ssl_target_name_override"


@set_module("orbit_net.grpcio.aio")
class BaseError(Exception):
    """Base class of the exceptions of ``grpc.aio`` that are not the status of a call."""


@set_module("orbit_net.grpcio.aio")
class UsageError(BaseError):
    """The API was used in a way that it does not allow."""


@set_module("orbit_net.grpcio.aio")
class AbortError(BaseError):
    """Raised by ``ServicerContext.abort()`` to unwind the handler."""


@set_module("orbit_net.grpcio.aio")
class InternalError(BaseError):
    """An unexpected failure inside the library."""


class _EOF:
    """The type of :data:`EOF`."""

    def __bool__(self) -> bool:
        return False

    def __len__(self) -> int:
        return 0

    def __repr__(self) -> str:
        return "<grpc.aio.EOF>"

    def __reduce__(self) -> str:
        return "EOF"  # compared by identity, so a copy is the object itself


EOF: Final = _EOF()
"""Returned by ``read()`` at the end of a stream."""


def __getattr__(name: str) -> Any:
    if name == "_ServicerContext":  # its module imports this one
        return import_module("orbit_net.grpcio.aio._context").AsyncContext
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def init_grpc_aio() -> None:
    """Do nothing: there is no global state to set up."""


def shutdown_grpc_aio() -> None:
    """Do nothing: there is no global state to release."""
