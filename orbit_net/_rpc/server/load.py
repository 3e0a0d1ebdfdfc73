"""ORCA load reports in response trailers (gRFC A51)."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._rpc.codec.codec import Codec
from orbit_net._rpc.http2.metadata import encode_binary
from orbit_net.errors import LocalProtocolError
from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["Load", "OrcaLoadReport", "field_of_call", "load_field", "record"]

_HEADER: Final = b"endpoint-load-metrics-bin"
_codec: Final = Codec()

_NUMBERS: Final = {
    "cpu_utilization": "cpu_utilization",
    "memory_utilization": "mem_utilization",
    "application_utilization": "application_utilization",
    "qps": "rps_fractional",
    "eps": "eps",
}
_MAPPINGS: Final = {"costs": "request_cost", "utilization": "utilization", "named_metrics": "named_metrics"}


class Load(Protocol):
    """A source of server-wide load metrics, such as :class:`orbit_net.orca.LoadMetrics`."""

    def report(self) -> OrcaLoadReport:
        """Return a current report, which the caller may modify."""

    def field(self) -> tuple[bytes, bytes]:
        """Return the trailer field with a recent report."""


def record(report: OrcaLoadReport, values: Mapping[str, Any]) -> None:
    """Write ``values`` into a report. None leaves a field unchanged, and mappings are merged.

    Raises :class:`LocalProtocolError` for a negative or non-finite number, and then changes nothing.
    """
    # Validate everything first, so that the update is atomic.
    for name, value in values.items():
        for number in value.values() if name in _MAPPINGS and value is not None else [value]:
            if number is not None and (isinstance(number, bool) or not isinstance(number, (int, float))):
                raise LocalProtocolError(f"the load metric {name} is {number!r}; it must be a number")
            # Named metrics are defined by the application and may be negative.
            if number is not None and (not math.isfinite(number) or (number < 0 and name != "named_metrics")):
                raise LocalProtocolError(f"the load metric {name} is {number!r}; it must be a number of at least 0")
    for name, value in values.items():
        if value is None:
            continue
        if name in _MAPPINGS:
            getattr(report, _MAPPINGS[name]).update(value)
        else:
            setattr(report, _NUMBERS[name], float(value))


def _merged(server: OrcaLoadReport, call: OrcaLoadReport) -> OrcaLoadReport:
    """Return the server-wide report, overridden by the values that a call has recorded."""
    for name in _NUMBERS.values():
        value = getattr(call, name)
        # In proto3, 0 means unset: keep the server-wide value.
        if value:
            setattr(server, name, value)
    for name in _MAPPINGS.values():
        getattr(server, name).update(getattr(call, name))
    return server


def load_field(report: OrcaLoadReport) -> tuple[bytes, bytes]:
    """Return a report as a trailer field."""
    return _HEADER, encode_binary(_codec.encode(report, OrcaLoadReport))


def field_of_call(call: OrcaLoadReport | None, server: Load | None) -> tuple[bytes, bytes] | None:
    """Return the trailer field for a call's report merged with the server-wide one, or None if there is neither."""
    if call is None:
        return None if server is None else server.field()
    return load_field(call if server is None else _merged(server.report(), call))
