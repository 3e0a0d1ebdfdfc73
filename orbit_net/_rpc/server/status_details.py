"""The details of a status, from what a handler gives to the bytes of ``grpc-status-details-bin``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.validation import capable
from orbit_net.errors import EncodeError

if TYPE_CHECKING:
    from grpclib.const import Status


class StatusDetailsEncoder:
    """Encodes with ``codec`` (grpclib's shape); without one, bytes or the messages of :mod:`orbit_net.details`."""

    __slots__ = ("_codec",)

    def __init__(self, codec: Any = None) -> None:
        capable("status_details_codec", codec, ("encode",))
        self._codec = codec

    def encode(self, status: Status, message: str | None, details: Any) -> bytes | None:
        """Return status details as bytes; raises :class:`EncodeError` for what is neither bytes nor messages."""
        # Whoever passes on the details of another service has them as bytes: no codec is needed for those.
        if details is None or (self._codec is None and isinstance(details, bytes)):
            return details
        if self._codec is None:
            from orbit_net._rpc.details import StatusDetailsCodec  # noqa: PLC0415 - few servers need its messages

            self._codec = StatusDetailsCodec()
        encoded = self._codec.encode(status, message, details)
        if not isinstance(encoded, bytes):
            raise EncodeError(f"the codec made {type(encoded).__name__} of status details, not bytes")
        return encoded
