"""The API of ``grpc.experimental``."""

from __future__ import annotations

import warnings
from copy import copy
from functools import wraps
from typing import TYPE_CHECKING, Any, NoReturn

from orbit_net.grpcio._common import unsupported as _unsupported
from orbit_net.grpcio._credentials import insecure_channel_credentials
from orbit_net.grpcio._install import alias as _alias
from orbit_net.grpcio._simple_stubs import stream_stream, stream_unary, unary_stream, unary_unary
from orbit_net.grpcio.experimental import aio as aio

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "ChannelOptions",
    "ExperimentalApiWarning",
    "UsageError",
    "insecure_channel_credentials",
    "ssl_channel_credentials_with_custom_signer",
    "stream_stream",
    "stream_unary",
    "unary_stream",
    "unary_unary",
    "wrap_server_method_handler",
]


class ChannelOptions:
    """Names of channel options that only grpcio's Python layer reads. They have no effect here."""

    SingleThreadedUnaryStream = "SingleThreadedUnaryStream"


class UsageError(Exception):
    """The API was used in a way that it does not allow."""


class ExperimentalApiWarning(Warning):
    """A function that is marked as experimental was called."""


def experimental_api(f: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a function so that its first call emits an :class:`ExperimentalApiWarning`."""
    warned = False

    @wraps(f)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        nonlocal warned
        if not warned:
            warned = True
            warnings.warn(f"{f.__name__} is experimental and may change", ExperimentalApiWarning, stacklevel=2)
        return f(*args, **kwargs)

    return wrapper


def ssl_channel_credentials_with_custom_signer(**_: Any) -> NoReturn:
    """Raise :class:`NotImplementedError`: Python's :mod:`ssl` cannot sign with an external key."""
    raise _unsupported("TLS with a custom private key signer")


def wrap_server_method_handler(wrapper: Callable[[Any], Any], handler: Any) -> Any:
    """Return a copy of a method handler whose function is ``wrapper(function)``; None for None."""
    if not handler:
        return None
    name = "_".join("stream" if flag else "unary" for flag in (handler.request_streaming, handler.response_streaming))
    wrapped = wrapper(getattr(handler, name))
    if hasattr(handler, "_replace"):
        return handler._replace(**{name: wrapped})
    handler = copy(handler)
    setattr(handler, name, wrapped)
    return handler


_alias(__name__)
