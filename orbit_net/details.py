"""Rich error details: machine-readable messages that accompany a status.

This module has the standard detail types, such as :class:`ErrorInfo`. As in other gRPC implementations, a call's
details travel together as one ``google.rpc.Status``, in the ``grpc-status-details-bin`` trailer.

A handler sends details when it aborts its call::

    current_call().abort(Status.NOT_FOUND, "no such colour", details=[ErrorInfo(reason="COLOUR", domain="paint")])

The client reads a detail from the error by its type, and gets None if the error has no detail of that type::

    except RpcError as error:
        info = error.detail(ErrorInfo)

Source: gRPC's *error handling* guide, "Richer error model"; ``google.rpc.Status`` and its *error details*.
"""

from orbit_net._rpc.details import StatusDetailsCodec
from orbit_net.proto.google.protobuf import Any as AnyMessage
from orbit_net.proto.google.rpc import (
    BadRequest,
    BadRequestFieldViolation,
    DebugInfo,
    ErrorInfo,
    Help,
    HelpLink,
    LocalizedMessage,
    PreconditionFailure,
    PreconditionFailureViolation,
    QuotaFailure,
    QuotaFailureViolation,
    RequestInfo,
    ResourceInfo,
    RetryInfo,
)
from orbit_net.proto.google.rpc import Status as RichStatus

__all__ = [
    "AnyMessage",
    "BadRequest",
    "BadRequestFieldViolation",
    "DebugInfo",
    "ErrorInfo",
    "Help",
    "HelpLink",
    "LocalizedMessage",
    "PreconditionFailure",
    "PreconditionFailureViolation",
    "QuotaFailure",
    "QuotaFailureViolation",
    "RequestInfo",
    "ResourceInfo",
    "RetryInfo",
    "RichStatus",
    "StatusDetailsCodec",
]
