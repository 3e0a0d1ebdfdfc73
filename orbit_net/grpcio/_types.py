"""The enums, exceptions and credential holders that the client and the server share."""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import Any

from orbit_net._base.public import set_module

public = set_module("orbit_net.grpcio")


@public
class StatusCode(Enum):
    """The status of a finished call. Each value is a pair of the wire code and a description."""

    OK = (0, "ok")
    CANCELLED = (1, "cancelled")
    UNKNOWN = (2, "unknown")
    INVALID_ARGUMENT = (3, "invalid argument")
    DEADLINE_EXCEEDED = (4, "deadline exceeded")
    NOT_FOUND = (5, "not found")
    ALREADY_EXISTS = (6, "already exists")
    PERMISSION_DENIED = (7, "permission denied")
    RESOURCE_EXHAUSTED = (8, "resource exhausted")
    FAILED_PRECONDITION = (9, "failed precondition")
    ABORTED = (10, "aborted")
    OUT_OF_RANGE = (11, "out of range")
    UNIMPLEMENTED = (12, "unimplemented")
    INTERNAL = (13, "internal")
    UNAVAILABLE = (14, "unavailable")
    DATA_LOSS = (15, "data loss")
    UNAUTHENTICATED = (16, "unauthenticated")


@public
class ChannelConnectivity(Enum):
    """The connectivity state of a channel."""

    IDLE = (0, "idle")
    CONNECTING = (1, "connecting")
    READY = (2, "ready")
    TRANSIENT_FAILURE = (3, "transient failure")
    SHUTDOWN = (4, "shutdown")


@public
class Compression(IntEnum):
    """A message compression algorithm."""

    NoCompression = 0
    Deflate = 1
    Gzip = 2


@public
class LocalConnectionType(Enum):
    """The kind of connection that local credentials allow: a Unix socket or loopback TCP."""

    UDS = 0
    LOCAL_TCP = 1


@public
class RpcError(Exception):
    """A call ended with a status other than OK."""


@public
class FutureTimeoutError(Exception):
    """Waiting for a :class:`Future` timed out."""


@public
class FutureCancelledError(Exception):
    """The :class:`Future` was cancelled."""


@public
class ChannelCredentials:
    """Opaque credentials of a channel, from a function such as :func:`ssl_channel_credentials`."""

    def __init__(self, credentials: Any) -> None:
        self._credentials = credentials


@public
class CallCredentials:
    """Opaque credentials of a call, from a function such as :func:`metadata_call_credentials`."""

    def __init__(self, credentials: Any) -> None:
        self._credentials = credentials


@public
class ServerCredentials:
    """Opaque credentials of a listening port, from a function such as :func:`ssl_server_credentials`."""

    def __init__(self, credentials: Any) -> None:
        self._credentials = credentials


@public
class ServerCertificateConfiguration:
    """Opaque certificates of a server, from :func:`ssl_server_certificate_configuration`."""

    def __init__(self, certificate_configuration: Any) -> None:
        self._certificate_configuration = certificate_configuration
