"""The settings of a server."""

from __future__ import annotations

from dataclasses import dataclass, field, fields, replace
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, Literal, get_args

from orbit_net._base.deprecation import warn_deprecated
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument, whole
from orbit_net._rpc.http2 import FloodLimits, LifeSettings, PatienceSettings, ServerKeepaliveSettings, WireSettings
from orbit_net._rpc.http2.compression import ENCODINGS, check_encodings
from orbit_net._rpc.server.admission import ConnectionLimits
from orbit_net._rpc.server.defaults import GENERAL, defaults_for, permitted_interval
from orbit_net._rpc.transport.connection_timers import UpkeepSettings

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit_net._rpc.server.defaults import Transport


ResponseHeaders = Literal["at-once", "first-request", "first-reply"]
"""When the headers of a response leave that its handler does not send itself."""

_GROUPS: Final[Mapping[str, type]] = {
    "flood": FloodLimits,
    "connections": ConnectionLimits,
    "keepalive": ServerKeepaliveSettings,
    "life": LifeSettings,
    "patience": PatienceSettings,
}


def _accept_old_order(cls: type[ServerSettings]) -> type[ServerSettings]:
    """Also accept positional arguments in the order that had ``keepalive`` directly after ``backlog``."""
    init = cls.__init__
    index = [each.name for each in fields(cls)].index("response_headers")

    @wraps(init)
    def reorder(self: ServerSettings, *arguments: Any, **keywords: Any) -> None:
        if len(arguments) > index and isinstance(arguments[index], ServerKeepaliveSettings):
            warn_deprecated("ServerSettings() with keepalive as its 12th argument", "keepalive=")
            headers = keywords.pop("response_headers", fields(cls)[index].default)
            arguments = (*arguments[:index], headers, *arguments[index:])
        init(self, *arguments, **keywords)

    cls.__init__ = reorder  # type: ignore[method-assign]
    return cls


@set_module("orbit_net.server")
@_accept_old_order
@dataclass(frozen=True, slots=True)
class ServerSettings:
    """Sizes in bytes, times in seconds.

    ``max_receive_message`` None leaves it to the services of the server: gRPC's usual 4 MiB, or 16 MiB where they are
    Orbit's, whose clients send as much. A server's own ``settings`` say what it came to. ``max_concurrent_streams`` of
    100 a connection is what clients assume before they know; handlers that are still running count, whether or not the
    client still waits. ``flood`` says how much abuse is borne; the windows are explained in
    :class:`orbit_net._rpc.http2.WireSettings`. ``compression`` ("gzip" or "deflate") is for the replies of calls
    that do not
    choose themselves and whose client accepts it; there is none by default, because CPU is scarcer than bandwidth
    inside a cluster.
    ``accept_compression`` are the encodings that requests may have, others are UNIMPLEMENTED; the limit for received
    messages also holds while they are inflated.

    ``response_headers`` says when the headers of a response leave, unless its handler sends them before:
    "first-request" when the handler first asks for a message of a request that is a stream, and with the first reply
    where the request is one message. So a client that waits for the headers before it sends, as tonic's does, gets
    them, and a handler that refuses the call before it reads answers in trailers alone. "at-once": when the handler of
    any method that streams is called. "first-reply": with the first message always, as grpclib does, which lets a
    handler choose its initial metadata by the request.

    ``hide_methods`` has a call of a method that is not there pass the interceptors as any other, and end with
    UNIMPLEMENTED behind them. So whoever is refused by one, for having no token say, does not learn which methods
    there are. Without it, such a call is answered at once, which costs less.

    ``connections`` says how many there may be, ``backlog`` how many the system may hold before they are accepted.
    ``keepalive``, ``life`` and ``patience`` say when a connection is asked whether it is there, when it has lived long
    enough and when its peer is too slow; ``adaptive_window`` as in :class:`orbit_net.client.ChannelSettings`.
    """

    max_receive_message: int | None = None
    max_send_message: int | None = None
    max_concurrent_streams: int = 100
    max_header_list: int = 16_384
    stream_window: int = 262_144
    connection_window: int = 4_194_304
    compression: str | None = None
    accept_compression: Collection[str] = ENCODINGS
    flood: FloodLimits = field(default_factory=FloodLimits)
    connections: ConnectionLimits = field(default_factory=ConnectionLimits)
    backlog: int = 1_024
    response_headers: ResponseHeaders = "first-request"
    keepalive: ServerKeepaliveSettings = field(default_factory=ServerKeepaliveSettings)
    life: LifeSettings = field(default_factory=LifeSettings)
    patience: PatienceSettings = field(default_factory=PatienceSettings)
    adaptive_window: bool = False
    hide_methods: bool = False

    def __post_init__(self) -> None:
        whole("ServerSettings.max_send_message", self.max_send_message, 0, optional=True)
        whole("ServerSettings.backlog", self.backlog, 1)
        for name, kind in _GROUPS.items():
            instance(f"ServerSettings.{name}", getattr(self, name), kind, optional=False)
        known = get_args(ResponseHeaders)
        if self.response_headers not in known:
            raise invalid_argument(
                "ServerSettings.response_headers", self.response_headers, f"one of {', '.join(known)}"
            )
        check_encodings(self.compression, self.accept_compression)
        self.wire()

    @classmethod
    def matching(cls, transport: Transport) -> ServerSettings:
        """Return settings that agree with ``transport``, the ``TransportConfig`` of the clients.

        Messages have the same limit at both ends, both ways, and the pings of such clients are permitted.
        """
        interval = permitted_interval(transport.keep_alive_interval)
        size = transport.max_message_size
        return cls(
            max_receive_message=size,
            max_send_message=size,
            keepalive=ServerKeepaliveSettings(min_ping_interval=interval, permit_without_calls=True),
        )

    def completed(self, paths: Iterable[str]) -> ServerSettings:
        """Return the settings of a server of the methods ``paths``, which decide what is None here."""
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
        """Bytes of one request at most; gRPC's usual limit where neither the settings nor a server have said it."""
        size = self.max_receive_message
        return GENERAL.max_message if size is None else size

    def wire(self) -> WireSettings:
        """Return what each connection announces to its client; checks the sizes."""
        return WireSettings(
            stream_window=self.stream_window,
            connection_window=self.connection_window,
            max_concurrent_streams=self.max_concurrent_streams,
            max_header_list=self.max_header_list,
            max_message=self.receive_limit,
        )

    def upkeep(self) -> UpkeepSettings:
        """Return the policies of each connection."""
        return UpkeepSettings(
            keepalive=self.keepalive,
            life=self.life,
            patience=self.patience,
            adaptive_window=self.adaptive_window,
        )
