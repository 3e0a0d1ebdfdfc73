"""Conversions between grpcio's values and ours: status codes, compression, metadata and options."""

from __future__ import annotations

import logging
import sys
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.http2.metadata import TRANSPORT_KEYS, RawMetadata
from orbit_net.grpcio._cython.cygrpc import _Metadatum
from orbit_net.grpcio._types import ChannelConnectivity, Compression, StatusCode
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Iterable

INT_MAX: Final = 2**31 - 1
"""The value of a grpcio option that means "never" or "no limit"."""
CLOSE_WAIT: Final = 0.1
"""Seconds that closing a channel or server waits for the peer. Its loop may be blocked, and grpcio never waits."""
CODE_OF: Final = {status: StatusCode[status.name] for status in Status}
STATUS_OF: Final = {code: status for status, code in CODE_OF.items()}
ENCODING_OF: Final[dict[Any, str]] = {
    Compression.NoCompression: "identity",
    Compression.Deflate: "deflate",
    Compression.Gzip: "gzip",
}
"""Names of the compression algorithms. Plain ints are found too."""
CYGRPC_CONNECTIVITY_STATE_TO_CHANNEL_CONNECTIVITY: Final = {state.value[0]: state for state in ChannelConnectivity}
"""grpcio's private table for the results of ``check_connectivity_state()``."""

_log: Final = logging.getLogger("orbit_net.grpcio")

_DROPPED: Final = TRANSPORT_KEYS | {"user-agent", "grpc-internal-encoding-request"}


def decode(text: str | bytes | None) -> str:
    """Return a text that grpcio accepts as str or bytes. Raises :class:`TypeError` for other types."""
    if isinstance(text, str):
        return text
    if isinstance(text, bytes):
        return text.decode("utf-8", "replace")
    if text is None:
        return ""
    raise TypeError(f"expected str or bytes, not {type(text).__name__}")


def unsupported(feature: str) -> NotImplementedError:
    """Return the error for a part of grpcio that the adapter leaves out."""
    return NotImplementedError(f"{feature} is not supported by orbit_net.grpcio; it needs the real grpcio package")


def warn_about_new_relic() -> None:
    """Log one warning if New Relic's agent is loaded. It patches private functions of grpcio that do not exist here."""
    if "newrelic.config" in sys.modules:
        _log_new_relic()


@cache
def _log_new_relic() -> None:
    _log.warning("New Relic's agent does not record the calls of orbit_net.grpcio; use OpenTelemetry instead")


def to_native(metadata: Iterable[tuple[Any, Any]] | None) -> RawMetadata | None:
    """Convert metadata to send; None if it is empty. Keys and text values may be bytes.

    Keys that the transport writes itself, such as ``te`` and ``grpc-timeout``, are dropped, as in grpcio.

    Raises:
        TypeError: A key or value has the wrong type.
        ValueError: An item is not a pair.
        MetadataError: A key or value has an illegal character. This is both a TypeError and a ValueError.
    """
    if not metadata:
        return None
    pairs = []
    for name, value in metadata:
        key = decode(name)
        if not key.endswith("-bin"):
            value = decode(value)
        elif not isinstance(value, bytes):
            raise TypeError(f"metadata {key!r}: a key that ends in -bin takes bytes, not {type(value).__name__}")
        if key not in _DROPPED:
            pairs.append((key, value))
    return RawMetadata(pairs) if pairs else None


def from_native(metadata: Iterable[tuple[str, str | bytes]] | None) -> tuple[_Metadatum, ...]:
    """Convert received pairs, such as a :class:`RawMetadata`, to the tuple that the blocking API returns."""
    return () if metadata is None else tuple(map(_Metadatum._make, metadata))


_USER_AGENTS: Final = ("grpc.primary_user_agent", "grpc.secondary_user_agent")


def options_of(options: Iterable[tuple[Any, Any]] | None) -> dict[str, Any]:
    """Return channel or server options by name, with bytes decoded.

    As in grpcio, the first of a repeated option counts, except that the texts of a user agent are joined.

    Raises :class:`TypeError` or :class:`ValueError` unless each is a pair of a name and a text or a number.
    """
    found: dict[str, Any] = {}
    for name, value in options or ():
        key = decode(name)
        if isinstance(value, bytes):
            value = decode(value)
        elif not isinstance(value, str) and not hasattr(value, "__int__"):
            raise TypeError(f"option {key!r} must be an int, a str or bytes, not {type(value).__name__}")
        if key not in _USER_AGENTS:
            found.setdefault(key, value)
        elif not isinstance(found.get(key), str):
            found[key] = value
        elif isinstance(value, str):
            found[key] += f" {value}"
    return found


def describe(call: object, code: StatusCode, details: str | None, debug: str | None) -> str:
    """Return the text of a finished call or its error, in grpcio's layout, which programs and log filters parse."""
    lines = [f"<{type(call).__name__} of RPC that terminated with:", f"status = {code}", f'details = "{details}"']
    if code is not StatusCode.OK:
        lines.append(f'debug_error_string = "{debug}"')
    return "\n\t".join(lines) + "\n>"
