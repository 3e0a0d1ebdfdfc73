"""The limits and timeouts of a gRPC server.

Some defaults depend on which services the server has. Orbit nodes and clients ping as often as every 10 s, even without
calls, and send messages of up to 16 MiB. gRPC's usual defaults would reject both the pings and the messages. So a
server permits them by default if it has a service from one of Orbit's own protobuf packages.

Each frame of a streamed response allows one more ping, up to 100, because tonic pings while it reads a backlog.

A request to a built-in health service, to reflection or to the nodes' handshake is limited to 8 KiB, also after
decompression. A status message is cut at 16,384 characters in a record of ``CallLogging`` or a span, and at 262,144 for
a client that announces no limit on headers, as with Connect and gRPC-Web.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Literal, Protocol, get_args

from grpclib.const import Status

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, instance, invalid_argument, seconds, settle, whole
from orbit_net._rpc.http2 import (
    ConnectionAgeSettings,
    FloodLimits,
    PeerTimeoutSettings,
    ServerKeepaliveSettings,
    WireSettings,
)
from orbit_net._rpc.http2.compression import ENCODINGS, accepted_with, check_encodings
from orbit_net._rpc.http2.keepalive import LEAST_TIME, LEAST_TIME_OF_PINGS
from orbit_net._rpc.http2.settings import CONNECTION_WINDOW, STREAM_WINDOW, is_adaptive
from orbit_net._rpc.overload.shedding import SHED_STATUSES
from orbit_net._rpc.server.admission import ConnectionLimits
from orbit_net._rpc.transport.connection_timers import UpkeepSettings

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping


ResponseHeaders = Literal["at-once", "first-request", "first-reply"]
"""When the server sends the response headers if the handler does not."""

_GROUPS: Final[Mapping[str, type]] = {
    "flood": FloodLimits,
    "connections": ConnectionLimits,
    "keepalive": ServerKeepaliveSettings,
    "life": ConnectionAgeSettings,
    "patience": PeerTimeoutSettings,
}


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True)
class ServerSettings:
    """Limits and timeouts of a server. Sizes are in bytes, times in seconds.

    Args:
        max_receive_message: The largest request, also after decompression. None means 4 MiB, or 16 MiB if the server
            hosts Orbit's cluster services; ``Server.settings`` has the effective value.
        max_send_message: The largest response before compression, or None for no limit.
        max_concurrent_streams: Calls per connection. A handler counts until it ends, even if its client has gone.
        max_header_list: The largest request header list.
        stream_window: The flow-control window of each stream.
        connection_window: The flow-control window of each connection.
        compression: "gzip", "deflate" or "zstd" for responses, if the client accepts it and the call sets none. Off by
            default, because CPU is scarcer than bandwidth inside a cluster. zstd needs Python 3.14 or the package
            ``backports.zstd``.
        accept_compression: The encodings allowed for requests. Others fail with UNIMPLEMENTED. The default has zstd
            only with ``compression="zstd"``.
        flood: Limits against HTTP/2 flood attacks.
        connections: Limits on concurrent connections.
        backlog: The length of the accept queue.
        response_headers: When the response headers are sent, unless the handler sends them earlier. "first-request":
            when the handler first reads a streaming request, else with the first response. A client that waits for
            headers before it sends, as tonic does, then gets them, and a call rejected before reading gets a
            trailers-only response. "at-once": when the handler of any streaming method starts. "first-reply": always
            with the first response, as in grpclib, so that initial metadata can depend on the request.
        keepalive: Keepalive pings, and the enforcement policy for clients' pings.
        life: Maximum connection age and idle time.
        patience: Timeouts for slow peers.
        adaptive_window: Grow both windows to the link's bandwidth-delay product, up to 16 MiB. None does so unless
            ``stream_window`` or ``connection_window`` is given.
        hide_methods: Pass calls of unknown methods through the interceptors before they fail with UNIMPLEMENTED, so
            that an unauthenticated client cannot probe which methods exist.
        cleanup_timeout: On asyncio, the time that a cancelled handler gets for awaits in its cleanup, counted from
            the cancellation of its call. After that it is logged, and cancelled at every unshielded await. On trio,
            shield the awaits of a cleanup.
        cancellation: How a handler is cancelled on asyncio. "once": as by ``Task.cancel()``, so that its cleanup can
            await. "anyio": at every await outside a shield, as on trio. ``anyio.run_process`` needs that to kill its
            process.
        overload_status: The status of a call that is shed: RESOURCE_EXHAUSTED, or UNAVAILABLE if clients should try
            another server. It also applies to ``ConcurrencyLimit``.
        max_request_memory: The memory for all requests together: buffered, being decoded, and held by their handlers.
            Above it, messages of more than 32 KiB wait. None means a quarter of the process's limit (cgroup, rlimit or
            RAM), and applies only while half of that limit is in use.
    """

    max_receive_message: int | None = None
    max_send_message: int | None = None
    max_concurrent_streams: int = 100
    max_header_list: int = 16_384
    stream_window: int = STREAM_WINDOW
    connection_window: int = CONNECTION_WINDOW
    compression: str | None = None
    accept_compression: Collection[str] = ENCODINGS
    flood: FloodLimits = field(default_factory=FloodLimits)
    connections: ConnectionLimits = field(default_factory=ConnectionLimits)
    backlog: int = 1_024
    response_headers: ResponseHeaders = "first-request"
    keepalive: ServerKeepaliveSettings = field(default_factory=ServerKeepaliveSettings)
    life: ConnectionAgeSettings = field(default_factory=ConnectionAgeSettings)
    patience: PeerTimeoutSettings = field(default_factory=PeerTimeoutSettings)
    adaptive_window: bool | None = None
    hide_methods: bool = False
    cleanup_timeout: Seconds = seconds(10.0)
    cancellation: Literal["once", "anyio"] = "once"
    overload_status: Status = Status.RESOURCE_EXHAUSTED
    max_request_memory: int | None = None

    def __post_init__(self) -> None:
        whole("ServerSettings.max_send_message", self.max_send_message, 0, optional=True)
        whole("ServerSettings.max_request_memory", self.max_request_memory, 1, optional=True)
        settle(self, "cleanup_timeout", endless=True)
        whole("ServerSettings.backlog", self.backlog, 1)
        for name, kind in _GROUPS.items():
            instance(f"ServerSettings.{name}", getattr(self, name), kind, optional=False)
        known = get_args(ResponseHeaders)
        if self.response_headers not in known:
            raise invalid_argument(
                "ServerSettings.response_headers", self.response_headers, f"one of {', '.join(known)}"
            )
        if self.cancellation not in ("once", "anyio"):
            raise invalid_argument("ServerSettings.cancellation", self.cancellation, "one of once, anyio")
        if self.overload_status not in SHED_STATUSES:
            allowed = "Status.RESOURCE_EXHAUSTED or Status.UNAVAILABLE"
            raise invalid_argument("ServerSettings.overload_status", self.overload_status, allowed)
        check_encodings(self.compression, self.accept_compression)
        object.__setattr__(self, "accept_compression", accepted_with(self.compression, self.accept_compression))
        self.wire()

    @classmethod
    def matching(cls, transport: Transport) -> ServerSettings:
        """Return server settings that accept the message size of a client's ``TransportConfig``, and its pings."""
        size = transport.max_message_size
        return cls(
            max_receive_message=size,
            max_send_message=size,
            keepalive=ServerKeepaliveSettings(min_ping_interval=_NODES.ping_interval, permit_without_calls=True),
        )

    def completed(self, paths: Iterable[str]) -> ServerSettings:
        """Return a copy with defaults filled in for the message size limit and ping policy, where they are None.

        ``paths`` are the gRPC methods that the server handles. The defaults are more permissive if they include Orbit's
        cluster services.
        """
        defaults, keepalive, size = defaults_for(paths), self.keepalive, self.max_receive_message
        interval, without_calls = keepalive.min_ping_interval, keepalive.permit_without_calls
        return replace(
            self,
            max_receive_message=defaults.max_message if size is None else size,
            keepalive=replace(
                keepalive,
                min_ping_interval=defaults.ping_interval if interval is None else interval,
                permit_without_calls=defaults.without_calls if without_calls is None else without_calls,
            ),
        )

    @property
    def receive_limit(self) -> int:
        """The largest request in bytes: ``max_receive_message``, or 4 MiB if that is None."""
        size = self.max_receive_message
        return GENERAL.max_message if size is None else size

    def wire(self) -> WireSettings:
        """Return the HTTP/2 settings of each connection. Validates the sizes."""
        return WireSettings(
            stream_window=self.stream_window,
            connection_window=self.connection_window,
            max_concurrent_streams=self.max_concurrent_streams,
            max_header_list=self.max_header_list,
            max_message=self.receive_limit,
        )

    def upkeep(self) -> UpkeepSettings:
        """Return the keepalive, age and timeout settings of each connection."""
        return UpkeepSettings(
            keepalive=self.keepalive,
            life=self.life,
            patience=self.patience,
            adaptive_window=is_adaptive(self.adaptive_window, self.stream_window, self.connection_window),
        )


@dataclass(frozen=True, slots=True)
class Defaults:
    """The maximum request size in bytes, and the keepalive enforcement policy."""

    max_message: int
    ping_interval: float
    without_calls: bool


GENERAL: Final = Defaults(4_194_304, LEAST_TIME_OF_PINGS, without_calls=False)
"""gRPC's usual defaults."""

_ORBIT: Final = frozenset({"orbit.shared", "orbit.transactions", "orbit.consensus"})
"""The protobuf packages of Orbit. A server of any of them has nodes as clients."""
_NODES: Final = Defaults(16_777_216, LEAST_TIME / 2, without_calls=True)
"""The ping interval is half of a client's shortest, so that a ping after a delayed one does not count as too early."""


class Transport(Protocol):
    """The client transport settings that a server must match. ``TransportConfig`` implements it."""

    @property
    def max_message_size(self) -> int:
        """The maximum message size in bytes, in both directions."""


def defaults_for(paths: Iterable[str]) -> Defaults:
    """Return the defaults for a server of these method paths: Orbit's if any method belongs to Orbit."""
    packages = {path.removeprefix("/").partition("/")[0].rpartition(".")[0] for path in paths}
    return _NODES if packages & _ORBIT else GENERAL
