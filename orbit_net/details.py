"""Rich error details: machine-readable messages that accompany a status.

They are sent as one ``google.rpc.Status`` in the ``grpc-status-details-bin`` trailer, as in other gRPC implementations.
This module has the standard detail types. A handler sends them, and the client reads them::

    current_call().abort(Status.NOT_FOUND, "no such colour", details=[ErrorInfo(reason="COLOUR", domain="paint")])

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
