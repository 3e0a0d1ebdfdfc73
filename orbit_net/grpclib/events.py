"""Re-exports grpclib's call events and ``listen``, which work on our channels and servers."""

from grpclib.events import (
    RecvInitialMetadata,
    RecvMessage,
    RecvRequest,
    RecvTrailingMetadata,
    SendInitialMetadata,
    SendMessage,
    SendRequest,
    SendTrailingMetadata,
    listen,
)

__all__ = [
    "RecvInitialMetadata",
    "RecvMessage",
    "RecvRequest",
    "RecvTrailingMetadata",
    "SendInitialMetadata",
    "SendMessage",
    "SendRequest",
    "SendTrailingMetadata",
    "listen",
]
