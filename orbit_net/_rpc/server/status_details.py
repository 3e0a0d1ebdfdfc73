"""Encoding of a handler's error details for the ``grpc-status-details-bin`` trailer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.validation import capable
from orbit_net.errors import EncodeError

if TYPE_CHECKING:
    from grpclib.const import Status


class StatusDetailsEncoder:
    """Encodes details with a grpclib-style ``codec``. Without one, takes bytes or :mod:`orbit_net.details` messages."""

    __slots__ = ("_codec",)

    def __init__(self, codec: Any = None) -> None:
        capable("status_details_codec", codec, ("encode",))
        self._codec = codec

    def encode(self, status: Status, message: str | None, details: Any) -> bytes | None:
        """Return status details as bytes; raises :class:`EncodeError` for what is neither bytes nor messages."""
        # Details forwarded from another service are already bytes.
        if details is None or (self._codec is None and isinstance(details, bytes)):
            return details
        if self._codec is None:
            from orbit_net._rpc.details import StatusDetailsCodec  # noqa: PLC0415 - loads the google.rpc messages

            self._codec = StatusDetailsCodec()
        encoded = self._codec.encode(status, message, details)
        if not isinstance(encoded, bytes):
            raise EncodeError(f"the codec encoded status details as {type(encoded).__name__}, not bytes")
        return encoded
