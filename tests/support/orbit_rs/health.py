"""The health service of the Orbit-RS double."""

from orbit_net.proto.orbit.shared import HealthCheckResponse, HealthCheckResponseServingStatus
from orbit_net.proto.orbit.shared.services import HealthServiceBase

__all__ = ["OrbitRsHealth"]


class OrbitRsHealth(HealthServiceBase):
    """Reports one status for all services. A watch sends it once and ends."""

    def __init__(self):
        self.status = HealthCheckResponseServingStatus.SERVING
        self.watches = 0

    async def check(self, request):
        return HealthCheckResponse(status=self.status)

    async def watch(self, request):
        self.watches += 1
        yield HealthCheckResponse(status=self.status)
