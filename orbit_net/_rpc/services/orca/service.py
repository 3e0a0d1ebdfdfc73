"""The out-of-band ORCA service, which streams a server's load reports (gRFC A51)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio

from orbit_net._base.public import set_module
from orbit_net._base.validation import duration
from orbit_net._rpc.server.call import current_call
from orbit_net.errors import DecodeError, RpcError
from orbit_net.proto.xds.service.orca.v3.services import OpenRcaServiceBase
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from datetime import timedelta

    from orbit_net._rpc.services.orca.metrics import LoadMetrics
    from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport
    from orbit_net.proto.xds.service.orca.v3 import OrcaLoadReportRequest


@set_module("orbit_net.load")
class OrcaService(OpenRcaServiceBase):
    """The gRPC service ``xds.service.orca.v3.OpenRcaService``, which streams a server's load ``metrics`` to clients.

    A client gets one report immediately, and further ones at the interval that it requests, but at least
    ``minimum_interval`` seconds apart. The default of 30 s, as in other gRPC servers, bounds the cost of many clients.
    """

    def __init__(self, metrics: LoadMetrics, *, minimum_interval: float | timedelta = 30.0) -> None:
        self._metrics = metrics
        self._minimum = duration("OrcaService.minimum_interval", minimum_interval)

    async def stream_core_metrics(self, request: OrcaLoadReportRequest) -> AsyncIterator[OrcaLoadReport]:
        """Stream load reports until the client cancels or the server drains."""
        wished = request.report_interval
        try:
            interval = max(self._minimum, 0.0 if wished is None else wished.total_seconds())
        except DecodeError as error:
            raise RpcError(Status.INVALID_ARGUMENT, f"invalid report_interval: {error}") from None
        names = set(request.request_cost_names)
        call, over = current_call(), anyio.Event()
        call.on_drain(over.set)
        while not over.is_set():
            report = self._metrics.report()
            if names:
                report.request_cost = {name: cost for name, cost in report.request_cost.items() if name in names}
            yield report
            with anyio.move_on_after(interval):
                await over.wait()
