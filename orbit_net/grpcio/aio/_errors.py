"""The exception of a failed ``grpc.aio`` call."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.public import set_module
from orbit_net.grpcio._common import describe
from orbit_net.grpcio._types import RpcError

if TYPE_CHECKING:
    from orbit_net.grpcio._types import StatusCode
    from orbit_net.grpcio.aio._metadata import Metadata


@set_module("orbit_net.grpcio.aio")
class AioRpcError(RpcError):
    """A call ended with a status other than OK. Unlike those of the call, its accessors are not coroutines."""

    def __init__(
        self,
        code: StatusCode,
        initial_metadata: Metadata | None = None,
        trailing_metadata: Metadata | None = None,
        details: str | None = None,
        debug_error_string: str | None = None,
    ) -> None:
        super().__init__()
        self._code = code
        self._initial_metadata = initial_metadata
        self._trailing_metadata = trailing_metadata
        self._details = details
        self._debug_error_string = debug_error_string

    def code(self) -> StatusCode:
        """Return the status code."""
        return self._code

    def details(self) -> str | None:
        """Return the status message."""
        return self._details

    def initial_metadata(self) -> Metadata | None:
        """Return the metadata of the response headers."""
        return self._initial_metadata

    def trailing_metadata(self) -> Metadata | None:
        """Return the metadata of the trailers."""
        return self._trailing_metadata

    def debug_error_string(self) -> str | None:
        """Return a description of the failure for logs."""
        return self._debug_error_string

    def __repr__(self) -> str:
        return describe(self, self._code, self._details, self._debug_error_string)

    __str__ = __repr__

    def __reduce__(self) -> tuple[Any, ...]:
        metadata = (self._initial_metadata, self._trailing_metadata)
        return type(self), (self._code, *metadata, self._details, self._debug_error_string)
