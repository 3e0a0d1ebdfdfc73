"""What an error says beside its status and its text: messages that a program can read.

They travel as one ``google.rpc.Status`` in the trailer ``grpc-status-details-bin``, as in every other gRPC. Here are
those that everybody knows. A handler gives them, and its client reads them::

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
