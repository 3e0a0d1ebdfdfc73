"""Start-up: a new process imports a library, opens a channel or a pool and makes one call."""

from __future__ import annotations

import subprocess
import sys
from contextlib import AbstractAsyncContextManager, nullcontext

from ..echo import UNARY
from ..workloads import Figures, Workloads

_TIMED = """
import sys, time
wall, cpu = time.perf_counter(), time.process_time()
def report(): print(time.perf_counter() - wall, time.process_time() - cpu)
{}"""
_GRPCIO = f"""
import grpc
with grpc.insecure_channel(sys.argv[1]) as channel:
    assert channel.unary_unary({UNARY!r})(b"x") == b"x"
    report()
"""
_OURS = f"""
from orbit_net import sync
class Raw:
    encode = decode = lambda self, data, kind: data
with sync.Channel(sys.argv[1], codec=Raw()) as channel:
    assert sync.Stub(channel)._unary_unary({UNARY!r}, b"x", bytes) == b"x"
    report()
"""
_GRPCIO_HEALTH = """
import asyncio, grpc
from orbit.shared import health_pb2, health_pb2_grpc
async def main():
    async with grpc.aio.insecure_channel(sys.argv[1].partition(",")[0]) as channel:
        return await health_pb2_grpc.HealthServiceStub(channel).Check(health_pb2.HealthCheckRequest(service="orbit"))
assert asyncio.run(main()).status == 1
report()
"""
_POOL = """
import asyncio
from orbit_net.orbit_rs import ConnectionPool, HealthServiceStub
from orbit_net.proto.orbit.shared import HealthCheckRequest
async def main():
    async with ConnectionPool() as pool:
        connection = await pool.get_connection(sys.argv[1].partition(",")[0])
        return await HealthServiceStub(connection).check(HealthCheckRequest(service="orbit"))
assert asyncio.run(main()).status == 1
report()
"""


class _Program:
    def __init__(self, source: str) -> None:
        self._command = [sys.executable, "-c", _TIMED.format(source)]

    def connect(self, address: str) -> AbstractAsyncContextManager[Workloads]:
        async def start(seconds: float) -> Figures:
            wall, cpu = map(float, subprocess.check_output([*self._command, address], timeout=30).split())
            return {"wall_ms": wall * 1e3, "cpu_ms": cpu * 1e3}

        return nullcontext({"start": start})


GRPCIO = _Program(_GRPCIO)
ADAPTER = _Program("import orbit_net.grpcio; orbit_net.grpcio.install()" + _GRPCIO)
ORBIT_NET = _Program(_OURS)
GRPCIO_HEALTH = _Program(_GRPCIO_HEALTH)
POOL = _Program(_POOL)
