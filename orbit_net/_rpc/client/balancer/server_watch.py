"""Asking one connected server about itself: whether it is healthy (gRFC A17), and how busy it is (gRFC A51)."""

from __future__ import annotations

import logging
import math
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Cardinality

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._rpc.client.call import ClientStream
from orbit_net._rpc.client.lifecycle import Call
from orbit_net._rpc.client.load import LoadReport
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.errors import ConnectionLost, OrbitError, RpcError
from orbit_net.proto.grpc.health.v1 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthCheckResponseServingStatus,
)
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


_log = logging.getLogger("orbit_net.client")

_HEALTH: Final = "/grpc.health.v1.Health/Watch"
_LOAD: Final = "/xds.service.orca.v3.OpenRcaService/StreamCoreMetrics"


class ServerWatch:
    """Asks the servers of a balancer what its plan and its policy want to know of them, each while it is connected.

    ``context_for`` gives what a call of our own on one connection needs.
    """

    __slots__ = ("_backoff", "_context_for", "_random")

    def __init__(
        self, context_for: Callable[[ClientTransport], CallContext], backoff: BackoffPolicy, random: Random
    ) -> None:
        self._context_for = context_for
        self._backoff = backoff
        self._random = random

    def begin(self, backend: Backend, service: str | None, tasks: Tasks) -> None:
        """Ask a server that was connected for the health of ``service``, and for its load if that is wanted."""
        if backend.reported is not None:
            backend.reported.restart()
        load = backend.metrics if backend.metrics is not None and backend.metrics.out_of_band else None
        # Not healthy before it has said so (gRFC A17): a server that is starting would be sent calls to refuse.
        backend.healthy = None if service is not None else True
        if service is not None or load is not None:
            backend.scope = anyio.CancelScope()
            tasks.start_soon(self._run, backend, backend.scope, service, load)

    def end(self, backend: Backend) -> None:
        """Ask nothing more: there is no connection, or nobody who wants to know."""
        if backend.scope is not None:
            backend.scope.cancel()
            backend.scope = None

    async def _run(
        self, backend: Backend, scope: anyio.CancelScope, service: str | None, load: WeightedRoundRobin | None
    ) -> None:
        inherited_deadline.set(None)  # it may have been a call of a handler that connected
        context, backoff, random = self._context_for(backend.subchannel), self._backoff, self._random
        with scope:
            async with anyio.create_task_group() as tasks:
                if service is not None:
                    tasks.start_soon(_ask_health, context, service, backend.update_health, backoff, random)
                if load is not None:
                    on_report = partial(backend.report, settings=load)
                    tasks.start_soon(_ask_load, context, load.report_period, on_report, backoff, random)


async def _ask_health(
    context: CallContext,
    service: str,
    on_health: Callable[[bool | None], None],
    backoff: BackoffPolicy,
    random: Random,
) -> None:
    """Tell whether ``service`` is SERVING now and after each change; returns when the server cannot say.

    A server without the health service counts as healthy and is not asked again on this connection. When the stream
    ends otherwise, the backend is TRANSIENT_FAILURE during the backoff and CONNECTING until the next response.
    """

    def answered(answer: HealthCheckResponse) -> None:
        on_health(answer.status == HealthCheckResponseServingStatus.SERVING)

    request = HealthCheckRequest(service=service)
    if await _ask(context, _HEALTH, request, HealthCheckResponse, answered, on_health, backoff, random):
        _log.warning("%r has no health service: it counts as healthy", context.transport)
        on_health(True)


async def _ask_load(
    context: CallContext,
    period: float,
    on_report: Callable[[LoadReport], None],
    backoff: BackoffPolicy,
    random: Random,
) -> None:
    """Tell each report of a server that sends one every ``period`` seconds; returns when it cannot."""
    request = OrcaLoadReportRequest(report_interval=timedelta(seconds=period))
    if await _ask(context, _LOAD, request, LoadReport, on_report, lambda _: None, backoff, random):
        _log.warning("%r does not report its load", context.transport)


async def _ask(
    context: CallContext,
    path: str,
    request: Any,
    reply_type: type[Any],
    answered: Callable[[Any], None],
    on_health: Callable[[bool | None], None],
    backoff: BackoffPolicy,
    random: Random,
) -> bool:
    """Read the stream, and open it again with backoff when it ends; returns True when there is no such method."""
    failures, failing = 0, LogRateLimiter(OUTAGE)
    began = -math.inf
    while True:
        previous, began, responded = began, anyio.current_time(), False
        try:
            async with _call(context, path, type(request), reply_type) as call:
                await call.send_message(request, end=True)
                async for answer in call:
                    failures, responded = 0, True
                    failing.reset()
                    answered(answer)
        except RpcError as error:
            # gRFC A17: this server will not learn it while it runs, and another one is another connection.
            if error.status is Status.UNIMPLEMENTED:
                return True
            reason: OrbitError = error
        except OrbitError as error:
            reason = error
        else:
            reason = ConnectionLost("the server has ended the stream")
        text = "%s of %r does not answer, and is asked again: %s"
        _log.log(failing.level(anyio.current_time()), text, path, context.transport, reason)
        # gRFC A17: a response resets the backoff, and the next attempt is immediate. Counting from the previous stream
        # keeps a server that ends each stream after one response from causing a busy loop.
        if responded:
            retry_at = previous + backoff.delay(1, random)
        else:
            failures += 1
            retry_at = began + backoff.delay(failures, random)
        on_health(None if responded and retry_at <= anyio.current_time() else False)
        await anyio.sleep_until(retry_at)
        on_health(None)


def _call(context: CallContext, path: str, request_type: type[Any], reply_type: type[Any]) -> ClientStream[Any, Any]:
    """Return a call that is sent once, on a connection that is there or not at all: another one is another server."""
    method = context.methods.find(path)
    return ClientStream(context, method, Call(context, method), Cardinality.UNARY_STREAM, request_type, reply_type)
