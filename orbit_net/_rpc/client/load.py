"""Parsing of ORCA load reports in trailers (gRFC A51)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.codec import Codec
from orbit_net._rpc.http2.metadata import decode_binary
from orbit_net.errors import CodecError
from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport

if TYPE_CHECKING:
    from orbit_net._rpc.http2 import HeaderBlock


_HEADER: Final = b"endpoint-load-metrics-bin"
_codec: Final = Codec()


class LoadReader:
    """Parses one server's load reports, caching the last one because servers often repeat it."""

    __slots__ = ("_last", "_report")

    def __init__(self) -> None:
        self._last: bytes | None = None
        self._report: OrcaLoadReport | None = None

    def read(self, trailers: HeaderBlock) -> OrcaLoadReport | None:
        """Return the load report in ``trailers``; None if it is absent or malformed."""
        value = trailers.get(_HEADER)
        if value is None:
            return None
        if value != self._last:
            self._last, self._report = value, _decoded(value)
        return self._report


def _decoded(value: bytes) -> OrcaLoadReport | None:
    try:
        report: OrcaLoadReport = _codec.decode(decode_binary(value), OrcaLoadReport)
    except (CodecError, ValueError):
        return None
    return report
