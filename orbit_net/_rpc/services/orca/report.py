"""Per-call ORCA load reports, sent in the trailers (gRFC A51)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.public import set_module
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.server.call import ServerStream
    from orbit_net._rpc.services.orca.metrics import LoadMetrics


@set_module("orbit_net.load")
class LoadReporting:
    """A server interceptor that counts calls, and adds an ORCA load report to the trailers of each.

    Values that the handler sets with ``record_load`` take precedence over the server-wide ``metrics``. List this
    interceptor first, so that it also counts the calls that other interceptors reject.

    Example::

        metrics = LoadMetrics()
        Server([Greeter(), OrcaService(metrics)], interceptors=[LoadReporting(metrics)])
    """

    def __init__(self, metrics: LoadMetrics) -> None:
        self.metrics = metrics

    async def __call__(
        self, call: ServerStream[Any, Any], proceed: Callable[[ServerStream[Any, Any]], Awaitable[None]], /
    ) -> None:
        """Run the call, and add the load report to its trailers."""
        call.on_end(lambda status, _: self.metrics.count(ok=status is Status.OK))
        call.report_load(self.metrics)
        await proceed(call)
