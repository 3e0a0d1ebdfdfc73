"""The API of ``grpclib.health.service``: a gRPC health service driven by per-service checks."""

from __future__ import annotations

from contextlib import aclosing
from importlib import import_module
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from orbit_net import health
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._rpc.server.small_requests import with_small_requests
from orbit_net.grpclib._forwarding import other_names
from orbit_net.grpclib.health.check import ServiceStatus
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection, Mapping

    from grpclib.const import Handler

    from orbit_net.grpclib.health.check import CheckBase
    from orbit_net.proto.grpc.health.v1 import HealthCheckResponse

__all__ = ["OVERALL", "Health"]
__getattr__ = other_names(__name__)


class _Overall:
    """The key for the whole server in the mapping of services to checks."""

    def __mapping__(self) -> Mapping[str, None]:
        return {f"/{health.OVERALL}/": None}

    def __reduce__(self) -> str:
        return "OVERALL"  # compared by identity, so a copy is the object itself


OVERALL: Final = _Overall()
"""The key for the health of the whole server, which by default depends on all checks."""


class Health(GrpcHealthService):
    """The gRPC service ``grpc.health.v1.Health``, which derives each service's status from its health checks.

    A service is SERVING if all its checks are healthy, or it has none, and UNKNOWN while none of its checks has a
    result. Otherwise it is NOT_SERVING.

    Example::

        database = ServiceStatus()
        server = Server([accounts, Health({accounts: [database]})])
        database.set(True)
    """

    def __init__(self, checks: Mapping[Any, Collection[CheckBase]] | None = None) -> None:
        checks = dict(checks or {})
        if health.OVERALL not in map(_name_of, checks):  # by name, since the key may be grpclib's own OVERALL
            checks[OVERALL] = list(chain.from_iterable(checks.values()))
        self._checks = {_name_of(service): tuple(dict.fromkeys(its)) for service, its in checks.items()}
        self.__known = HealthRegistry()
        super().__init__(self.__known)
        for check in dict.fromkeys(chain.from_iterable(self._checks.values())):
            check.observe(self.__refresh)
        self.__refresh()

    def __refresh(self) -> None:
        for name, checks in self._checks.items():
            self.__known.set(name, _status_of(checks))
        self.__known.wake()  # a shared status may have changed alone

    def _shared_status(self, service: str) -> ServingStatus | None:
        # Other checks run only for this service's own clients, so their results may be missing or outdated.
        statuses = [check for check in self._checks.get(service, ()) if isinstance(check, ServiceStatus)]
        status = _status_of(statuses) if statuses else None
        return None if status is ServingStatus.UNKNOWN else status

    async def check(self, request: HealthCheckRequest) -> HealthCheckResponse:
        """Run those of a service's health checks whose cached result has expired, and return its serving status."""
        for check in self._checks.get(request.service, ()):
            await check.__check__()
        self.__refresh()  # a program's own class of check notifies no observers
        return await super().check(request)

    async def watch(self, request: HealthCheckRequest) -> AsyncIterator[HealthCheckResponse]:
        """Send the status now and after each change, running the health checks whenever they are due."""
        async with aclosing(super().watch(request)) as answers:  # type: ignore[type-var]
            polls = TaskOwner("the checks of a watch")
            await polls.open()
            try:
                for check in self._checks.get(request.service, ()):
                    polls.start_soon(check.poll)
                async for answer in answers:
                    yield answer
            finally:
                await polls.aclose()

    async def Check(self, stream: Any) -> None:  # noqa: N802 - grpclib's name
        """Handle ``Check`` with grpclib's signature and messages, for a subclass that extends it."""
        request = await stream.recv_message()
        await stream.send_message(_as_pb2(await self.check(HealthCheckRequest(service=request.service))))

    async def Watch(self, stream: Any) -> None:  # noqa: N802 - grpclib's name
        """Handle ``Watch`` with grpclib's signature and messages, for a subclass that extends it."""
        request = await stream.recv_message()
        async with aclosing(self.watch(HealthCheckRequest(service=request.service))) as responses:  # type: ignore[type-var]
            async for response in responses:
                await stream.send_message(_as_pb2(response))

    def __mapping__(self) -> dict[str, Handler]:
        """Return the handlers. Only an overridden or patched ``Check`` or ``Watch`` needs google.protobuf."""
        mapping = super().__mapping__()
        for name, original in _OWN_HANDLERS.items():
            if getattr(getattr(self, name), "__func__", None) is not original:
                path, messages = f"/grpc.health.v1.Health/{name}", _messages()
                handler = mapping[path]._replace(
                    func=getattr(self, name),
                    request_type=messages.HealthCheckRequest,
                    reply_type=messages.HealthCheckResponse,
                )
                mapping |= with_small_requests({path: handler})
        return mapping


_OWN_HANDLERS: Final = {"Check": Health.Check, "Watch": Health.Watch}


def _messages() -> Any:
    return import_module("grpclib.health.v1.health_pb2")


def _as_pb2(response: HealthCheckResponse) -> Any:
    return _messages().HealthCheckResponse(status=int(response.status))


def _name_of(service: Any) -> str:
    path: str = next(iter(service.__mapping__()))
    return path.split("/")[1]


def _status_of(checks: Collection[CheckBase]) -> ServingStatus:
    found = {check.__status__() for check in checks}
    if found == {None}:
        return ServingStatus.UNKNOWN
    return ServingStatus.SERVING if found <= {True} else ServingStatus.NOT_SERVING
