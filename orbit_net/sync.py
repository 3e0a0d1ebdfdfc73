"""The blocking API, for scripts, Django views and notebooks. Thread-safe; runs on one background event loop."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._actors.client.blocking_client import ClusterClient, connect
    from orbit_net._rpc.client.stub import CallInfo
    from orbit_net._rpc.sync.any_stub import blocking
    from orbit_net._rpc.sync.channel import Channel
    from orbit_net._rpc.sync.client_stream import ClientStream
    from orbit_net._rpc.sync.record import with_call
    from orbit_net._rpc.sync.response_stream import ResponseStream
    from orbit_net._rpc.sync.server import Server
    from orbit_net._rpc.sync.stub import Stub
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._actors.client.blocking_client": ["ClusterClient", "connect"],
            "orbit_net._rpc.client.stub": ["CallInfo"],
            "orbit_net._rpc.sync.any_stub": ["blocking"],
            "orbit_net._rpc.sync.channel": ["Channel"],
            "orbit_net._rpc.sync.client_stream": ["ClientStream"],
            "orbit_net._rpc.sync.record": ["with_call"],
            "orbit_net._rpc.sync.response_stream": ["ResponseStream"],
            "orbit_net._rpc.sync.server": ["Server"],
            "orbit_net._rpc.sync.stub": ["Stub"],
        },
    )

__all__ = [
    "CallInfo",
    "Channel",
    "ClientStream",
    "ClusterClient",
    "ResponseStream",
    "Server",
    "Stub",
    "blocking",
    "connect",
    "with_call",
]
