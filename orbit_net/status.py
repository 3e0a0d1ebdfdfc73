"""Status values and the tables that map foreign codes to them: data only.

Sources: the public gRPC documents *statuscodes*, *http-grpc-status-mapping* and *PROTOCOL-HTTP2* (section "Errors").
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Any

from grpclib.const import Status
from h2.errors import ErrorCodes

from orbit_net._base.read_only import ReadOnlyDict

if TYPE_CHECKING:
    from collections.abc import Mapping

    from grpclib.exceptions import GRPCError

__all__ = [
    "STATUS_BY_NUMBER",
    "STATUS_BY_TEXT",
    "Status",
    "status_from_http",
    "status_from_reset",
    "status_in",
    "status_of",
]

STATUS_BY_NUMBER: Mapping[int, Status] = ReadOnlyDict({status.value: status for status in Status})

STATUS_BY_TEXT: Mapping[bytes, Status] = ReadOnlyDict({b"%d" % status.value: status for status in Status})
"""``grpc-status`` as it stands on the wire: an integer without leading zeros."""

_HTTP: Mapping[bytes, Status] = ReadOnlyDict(
    {
        b"400": Status.INTERNAL,
        b"401": Status.UNAUTHENTICATED,
        b"403": Status.PERMISSION_DENIED,
        b"404": Status.UNIMPLEMENTED,
        b"429": Status.UNAVAILABLE,
        b"502": Status.UNAVAILABLE,
        b"503": Status.UNAVAILABLE,
        b"504": Status.UNAVAILABLE,
    }
)

_RESET: Mapping[int, Status] = ReadOnlyDict(
    {
        ErrorCodes.NO_ERROR: Status.INTERNAL,
        ErrorCodes.PROTOCOL_ERROR: Status.INTERNAL,
        ErrorCodes.INTERNAL_ERROR: Status.INTERNAL,
        ErrorCodes.FLOW_CONTROL_ERROR: Status.INTERNAL,
        ErrorCodes.SETTINGS_TIMEOUT: Status.INTERNAL,
        ErrorCodes.FRAME_SIZE_ERROR: Status.INTERNAL,
        ErrorCodes.REFUSED_STREAM: Status.UNAVAILABLE,
        ErrorCodes.CANCEL: Status.CANCELLED,
        ErrorCodes.COMPRESSION_ERROR: Status.INTERNAL,
        ErrorCodes.CONNECT_ERROR: Status.INTERNAL,
        ErrorCodes.ENHANCE_YOUR_CALM: Status.RESOURCE_EXHAUSTED,
        ErrorCodes.INADEQUATE_SECURITY: Status.PERMISSION_DENIED,
    }
)


def status_from_http(http_status: bytes) -> Status:
    """Return the status of a response that has an HTTP status and no ``grpc-status``."""
    return _HTTP.get(http_status, Status.UNKNOWN)


def status_from_reset(error_code: int) -> Status:
    """Return the status of a call that the peer ended by RST_STREAM with ``error_code``."""
    return _RESET.get(error_code, Status.UNKNOWN)


def status_of(value: Any) -> Status | None:
    """Return the status that ``value`` names, None where it names none: for what users and their libraries supply.

    A number from 0 to 16 does, and so does a member of any enum with such a value (grpcio's is a pair that begins with
    it), or with the name of a status. A bool, a text and everything else names none.
    """
    if isinstance(value, Status):
        return value
    number = value
    if isinstance(value, Enum):
        number = value.value
        if isinstance(number, tuple) and number:
            number = number[0]
    if isinstance(number, int) and not isinstance(number, bool):
        found = STATUS_BY_NUMBER.get(int(number))
        if found is not None:
            return found
    return Status.__members__.get(value.name) if isinstance(value, Enum) else None


def status_in(error: GRPCError) -> tuple[Status, str | None, Any] | None:
    """Return status, text and details of an error that a user's code has raised; None without a status, or a text.

    Such an error may be of a class of the user's that does not call GRPCError's own constructor, and lack any of them.
    """
    status, text = status_of(getattr(error, "status", None)), getattr(error, "message", None)
    if status is None or not isinstance(text, str | None):
        return None
    return status, text, getattr(error, "details", None)
