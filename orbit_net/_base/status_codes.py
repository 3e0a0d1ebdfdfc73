"""Converts numbers, users' enums, HTTP statuses and HTTP/2 error codes to gRPC status codes.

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

STATUS_BY_NUMBER: Mapping[int, Status] = ReadOnlyDict({status.value: status for status in Status})

STATUS_BY_TEXT: Mapping[bytes, Status] = ReadOnlyDict({b"%d" % status.value: status for status in Status})
"""Statuses by the wire form of ``grpc-status``: a decimal integer without leading zeros."""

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
    """Convert a user-supplied value to a status, or return None.

    Accepts an int from 0 to 16, and a member of any enum with such a value (for grpcio's, a tuple that starts with it)
    or with the name of a status. Bools and strings are not accepted.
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
    """Return the status, message and details of a user's GRPCError, or None if status or message is invalid.

    A subclass that does not call GRPCError's constructor may lack any of these attributes.
    """
    status, text = status_of(getattr(error, "status", None)), getattr(error, "message", None)
    if status is None or not isinstance(text, str | None):
        return None
    return status, text, getattr(error, "details", None)
