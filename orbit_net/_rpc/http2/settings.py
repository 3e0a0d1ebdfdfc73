"""The local and remote HTTP/2 SETTINGS of a connection (RFC 9113 §6.5), validated by ``h2.settings``."""

from __future__ import annotations

from dataclasses import dataclass
from struct import Struct
from typing import TYPE_CHECKING, Final

from h2.errors import ErrorCodes
from h2.exceptions import InvalidSettingsValueError
from h2.settings import SettingCodes, Settings

from orbit_net._base.validation import whole
from orbit_net._rpc.http2.frames import DEFAULT_MAX_FRAME_SIZE, DEFAULT_WINDOW, MAX_WINDOW
from orbit_net._rpc.http2.hpack import MAX_TABLE_SIZE
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from collections.abc import Iterable


_SETTING = Struct(">HI")
_KNOWN: Final = frozenset(code.value for code in SettingCodes)
_KEPT: Final = {
    SettingCodes.HEADER_TABLE_SIZE.value: "header_table_size",
    SettingCodes.INITIAL_WINDOW_SIZE.value: "initial_window",
    SettingCodes.MAX_CONCURRENT_STREAMS.value: "max_concurrent_streams",
    SettingCodes.MAX_FRAME_SIZE.value: "max_frame_size",
    SettingCodes.MAX_HEADER_LIST_SIZE.value: "max_header_list",
}
WANTS_PROGRESS: Final = 0xF0B7
"""Our own setting, by which a server requests progress updates. Other clients ignore it (RFC 9113 §6.5.2)."""
_DEFAULT_TABLE_SIZE: Final = 4_096
_UNLIMITED: Final = 2**32 - 1
_HEADER_BOUND: Final = 131_072
"""Header lists up to this size are always decoded, so that oversized metadata fails only its own stream."""


class DefaultSize(int):
    """The size of a window that the program has not set. The mark survives ``dataclasses.replace`` and pickling."""

    __slots__ = ()


STREAM_WINDOW: Final[int] = DefaultSize(262_144)
CONNECTION_WINDOW: Final[int] = DefaultSize(4_194_304)


def is_adaptive(setting: bool | None, *windows: int) -> bool:
    """Return whether windows follow the link: as ``setting`` specifies, else unless the program has set one of them."""
    return all(isinstance(size, DefaultSize) for size in windows) if setting is None else setting


@dataclass(frozen=True, slots=True)
class WireSettings:
    """The local HTTP/2 settings and buffer limits of a connection, in bytes.

    Args:
        stream_window: The receive window of each stream. The protocol's 64 KiB would cost large messages a round trip.
            A stream gets credit beyond this window while its reader waits for a message that does not fit.
        connection_window: The receive window that all streams share. It limits the bytes in flight, but not the unread
            bytes: while any stream's reader waits for a message, the connection gets credit beyond this window.
        max_concurrent_streams: Streams that a client may have open.
        max_frame_size: The largest frame. Above the protocol's 16 KiB, to reduce the per-frame cost of large messages.
        max_header_list: The largest received header list.
        max_message: The largest received message.
        send_high_water: Queued bytes per stream above which its sender waits.
        connection_high_water: Queued bytes per connection from which ``Stream.crowded`` is true.
    """

    stream_window: int = 262_144
    connection_window: int = 4_194_304
    max_concurrent_streams: int = 100
    max_frame_size: int = 262_144
    max_header_list: int = 16_384
    max_message: int = 4_194_304
    send_high_water: int = 65_536
    connection_high_water: int = 4_194_304

    def __post_init__(self) -> None:
        # A tiny window could fill up with part of a message prefix, which cannot be consumed.
        _check("stream_window", self.stream_window, 64, MAX_WINDOW)
        _check("connection_window", self.connection_window, DEFAULT_WINDOW, MAX_WINDOW)
        _check("max_concurrent_streams", self.max_concurrent_streams, 1, _UNLIMITED)
        _check("max_frame_size", self.max_frame_size, DEFAULT_MAX_FRAME_SIZE, 2**24 - 1)
        _check("max_header_list", self.max_header_list, 1_024, _UNLIMITED)
        _check("max_message", self.max_message, 0, _UNLIMITED)
        _check("send_high_water", self.send_high_water, 1, _UNLIMITED)
        _check("connection_high_water", self.connection_high_water, 1, _UNLIMITED)

    @property
    def max_header_block(self) -> int:
        """The size of a header block, encoded or decoded, that is a connection error.

        A smaller list above ``max_header_list`` fails only its stream. It is still decoded, to keep HPACK in sync.
        """
        return max(_HEADER_BOUND, 2 * self.max_header_list)

    def pairs(self, *, client: bool) -> list[tuple[int, int]]:
        """Return the contents of our first SETTINGS frame. A client also disables push."""
        common = [
            (SettingCodes.HEADER_TABLE_SIZE.value, MAX_TABLE_SIZE),
            (SettingCodes.INITIAL_WINDOW_SIZE.value, self.stream_window),
            (SettingCodes.MAX_FRAME_SIZE.value, self.max_frame_size),
            (SettingCodes.MAX_HEADER_LIST_SIZE.value, self.max_header_list),
        ]
        if client:
            return [*common, (SettingCodes.ENABLE_PUSH.value, 0)]
        return [*common, (SettingCodes.MAX_CONCURRENT_STREAMS.value, self.max_concurrent_streams)]


class PeerSettings:
    """The peer's SETTINGS, or the protocol's defaults until they are ``received``.

    ``max_concurrent_streams`` is 100 until then, as gRPC clients assume. ``max_header_list`` is None if unlimited.
    """

    __slots__ = (
        "_client",
        "header_table_size",
        "initial_window",
        "max_concurrent_streams",
        "max_frame_size",
        "max_header_list",
        "received",
        "wants_progress",
    )

    def __init__(self, *, peer_is_client: bool) -> None:
        self._client = peer_is_client
        self.header_table_size = _DEFAULT_TABLE_SIZE
        self.initial_window = DEFAULT_WINDOW
        self.max_concurrent_streams = 100
        self.max_frame_size = DEFAULT_MAX_FRAME_SIZE
        self.max_header_list: int | None = None
        self.received = False
        self.wants_progress = peer_is_client

    def apply(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Apply one SETTINGS frame. Raises :class:`RemoteProtocolError` for a value out of range."""
        # A temporary h2 object validates the values. Keeping it would cost 5 kB per connection.
        validator = Settings(client=self._client)
        first, self.received = not self.received, True
        for identifier, value in pairs:
            if identifier == WANTS_PROGRESS:
                self.wants_progress = bool(value)
            if identifier not in _KNOWN:
                continue  # RFC 9113 §6.5.2: unknown settings are ignored
            # RFC 9113 §8.4: a server must not enable push.
            if identifier == SettingCodes.ENABLE_PUSH and value and not self._client:
                raise RemoteProtocolError("invalid SETTINGS: a server must not enable push")
            try:
                validator[SettingCodes(identifier)] = value
            except InvalidSettingsValueError as error:
                raise RemoteProtocolError(f"invalid SETTINGS: {error}", ErrorCodes(error.error_code)) from error
            # One at a time: a frame may name a setting twice, and the last counts.
            if identifier in _KEPT:
                setattr(self, _KEPT[identifier], value)
                first = first and identifier != SettingCodes.MAX_CONCURRENT_STREAMS
        if first:
            self.max_concurrent_streams = _UNLIMITED


def parse_settings(data: bytes, start: int, end: int) -> list[tuple[int, int]]:
    """Return the pairs of a SETTINGS payload, in order."""
    if (end - start) % 6:
        raise RemoteProtocolError(f"SETTINGS of {end - start} bytes, not a multiple of 6", ErrorCodes.FRAME_SIZE_ERROR)
    return [_SETTING.unpack_from(data, position) for position in range(start, end, 6)]


def _check(name: str, value: int, low: int, high: int) -> None:
    whole(f"WireSettings.{name}", value, low, high)
