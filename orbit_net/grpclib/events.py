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

from orbit_net.grpclib._forwarding import other_names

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
__getattr__ = other_names(__name__)
