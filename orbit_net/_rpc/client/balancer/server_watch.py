"""Per-backend streams for client-side health checking (gRFC A17) and out-of-band load reports (gRFC A51)."""

from __future__ import annotations

import logging
import math
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Cardinality

from orbit_net._base.aio.tasks import start_shared
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._rpc.client.call import ClientStream
from orbit_net._rpc.client.lifecycle import Call
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.errors import ConnectionLost, OrbitError, RpcError
from orbit_net.proto.grpc.health.v1 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthCheckResponseServingStatus,
)
from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport
from orbit_net.proto.xds.service.orca.v3 import OrcaLoadReportRequest
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.backoff import BackoffPolicy
    from orbit_net._rpc.client.balancer.backend import Backend
    from orbit_net._rpc.client.balancer.config import WeightedRoundRobin
    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.transport import ClientTransport

    OnHealth = Callable[[bool | None, str | None], None]
    """Takes a backend's health, None while that is unknown, and the failure of its watch, if any."""


_log = logging.getLogger("orbit_net.client")

_HEALTH: Final = "/grpc.health.v1.Health/Watch"
_LOAD: Final = "/xds.service.orca.v3.OpenRcaService/StreamCoreMetrics"


class ServerWatch:
    """Runs the health and load report streams of a balancer's connected backends.

    ``context_for`` returns the context for internal calls on a subchannel.
    """

    __slots__ = ("_backoff", "_context_for", "_random")

    def __init__(
        self, context_for: Callable[[ClientTransport], CallContext], backoff: BackoffPolicy, random: Random
    ) -> None:
        self._context_for = context_for
        self._backoff = backoff
        self._random = random

    def begin(self, backend: Backend, service: str | None, tasks: Tasks) -> None:
        """Start a connected backend's health check for ``service`` and its load stream, where enabled.

        Streams that are already running are restarted, because their connection may be draining. The backend then keeps
        its health status until the next response.
        """
        if backend.scope is not None:
            self.end(backend)
        else:
            if backend.reported is not None:
                backend.reported.restart()
            # The backend gets no calls before its first health response (gRFC A17).
            backend.healthy = None if service is not None else True
        load = backend.metrics if backend.metrics is not None and backend.metrics.out_of_band else None
        if service is not None or load is not None:
            backend.scope = anyio.CancelScope()
            start_shared(tasks, self._run, backend, backend.scope, service, load)

    def end(self, backend: Backend) -> None:
        """Cancel the backend's streams."""
        if backend.scope is not None:
            backend.scope.cancel()
            backend.scope = None

    async def _run(
        self, backend: Backend, scope: anyio.CancelScope, service: str | None, load: WeightedRoundRobin | None
    ) -> None:
        inherited_deadline.set(None)  # the connection may have been triggered by a handler's call
        context, backoff, random = self._context_for(backend.subchannel), self._backoff, self._random

        def on_health(healthy: bool | None, failure: str | None) -> None:
            if backend.scope is scope:  # a replaced stream may see its failure before its cancellation
                backend.update_health(healthy, failure)

        with scope:
            async with anyio.create_task_group() as tasks:
                if service is not None:
                    tasks.start_soon(_watch_health, context, service, on_health, backoff, random)
                if load is not None:
                    on_report = partial(backend.report, settings=load)
                    tasks.start_soon(_watch_load, context, load.report_period, on_report, backoff, random)


async def _watch_health(
    context: CallContext,
    service: str,
    on_health: OnHealth,
    backoff: BackoffPolicy,
    random: Random,
) -> None:
    """Report whether ``service`` is SERVING, initially and after each change.

    A server without the health service counts as healthy, and is not checked again on this connection. If the stream
    ends otherwise, the backend is TRANSIENT_FAILURE during the backoff and CONNECTING until the next response.
    """

    def on_response(response: HealthCheckResponse) -> None:
        on_health(response.status == HealthCheckResponseServingStatus.SERVING, None)

    request = HealthCheckRequest(service=service)
    if await _watch(context, _HEALTH, request, HealthCheckResponse, on_response, on_health, backoff, random):
        _log.warning("%r has no health service; treating it as healthy", context.transport)
        on_health(True, None)


async def _watch_load(
    context: CallContext,
    period: float,
    on_report: Callable[[OrcaLoadReport], None],
    backoff: BackoffPolicy,
    random: Random,
) -> None:
    """Pass on the load reports that a server sends every ``period`` seconds. Returns if it has no ORCA service."""
    request = OrcaLoadReportRequest(report_interval=timedelta(seconds=period))
    if await _watch(context, _LOAD, request, OrcaLoadReport, on_report, lambda *_: None, backoff, random):
        _log.warning("%r does not send ORCA load reports", context.transport)


async def _watch(
    context: CallContext,
    path: str,
    request: Any,
    reply_type: type[Any],
    on_response: Callable[[Any], None],
    on_health: OnHealth,
    backoff: BackoffPolicy,
    random: Random,
) -> bool:
    """Read a response stream, reopening it with backoff. Return True if the method is UNIMPLEMENTED."""
    failures, failing = 0, LogRateLimiter(OUTAGE)
    began = -math.inf
    while True:
        previous, began, responded = began, anyio.current_time(), False
        try:
            async with _call(context, path, type(request), reply_type) as call:
                await call.send_message(request, end=True)
                async for response in call:
                    failures, responded = 0, True
                    failing.reset()
                    on_response(response)
        except RpcError as error:
            # Do not retry on this connection (gRFC A17).
            if error.status is Status.UNIMPLEMENTED:
                return True
            reason: OrbitError = error
        except OrbitError as error:
            reason = error
        else:
            reason = ConnectionLost("the server has ended the stream")
        text = "%s stream to %r failed, retrying: %s"
        _log.log(failing.level(anyio.current_time()), text, path, context.transport, reason)
        # gRFC A17: a response resets the backoff, and the next attempt is immediate. Counting from the previous stream
        # keeps a server that ends each stream after one response from causing a busy loop.
        if responded:
            retry_at = previous + backoff.delay(1, random)
        else:
            failures += 1
            retry_at = began + backoff.delay(failures, random)
        on_health(None if responded and retry_at <= anyio.current_time() else False, str(reason))
        await anyio.sleep_until(retry_at)
        on_health(None, None)


def _call(context: CallContext, path: str, request_type: type[Any], reply_type: type[Any]) -> ClientStream[Any, Any]:
    """Return an internal server-streaming call, without a retry policy or wait-for-ready."""
    method = context.methods.find(path)
    return ClientStream(context, method, Call(context, method), Cardinality.UNARY_STREAM, request_type, reply_type)
