"""Start-up: a new process imports a library, opens a blocking channel and makes one call."""

from __future__ import annotations

import subprocess
import sys
from contextlib import AbstractAsyncContextManager, nullcontext

from ..echo import UNARY
from ..workloads import Figures, Workloads

_TIMED = """
import sys, time
wall, cpu = time.perf_counter(), time.process_time()
{}
    print(time.perf_counter() - wall, time.process_time() - cpu)
"""
_GRPCIO = f"""
import grpc
with grpc.insecure_channel(sys.argv[1]) as channel:
    assert channel.unary_unary({UNARY!r})(b"x") == b"x"
"""
_OURS = f"""
from orbit_net import sync
class Raw:
    encode = decode = lambda self, data, kind: data
with sync.Channel(sys.argv[1], codec=Raw()) as channel:
    assert sync.Stub(channel)._unary_unary({UNARY!r}, b"x", bytes) == b"x"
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
