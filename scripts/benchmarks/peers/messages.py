"""Generated messages without a call. The argument is the name of a module, with a place for the proto package."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from functools import partial
from importlib import import_module

from ..workloads import Figures, Meter, Workloads
from .typical import Handlers

_IMPORT = """
import mmap, time, {library}
def resident():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * mmap.PAGESIZE
size, start = resident(), time.process_time()
from {module} import M1, M7, M13
for kind in M1, M7, M13:
    assert kind.FromString(kind(name="a", size=1).SerializeToString()).size == 1
print(time.process_time() - start, resident() - size)
"""
_SET = {"field_4": "name", "field_41": 1_000, "field_90": True, "field_139": 0.5, "field_200": "a longer text"}


async def _repeat(action: Callable[[], object], seconds: float) -> Figures:
    meter = Meter(seconds)
    while True:
        for _ in range(50):
            action()
        meter.calls += 49
        if not meter.count():
            return meter.figures()


@asynccontextmanager
async def connect(module: str) -> AsyncGenerator[Workloads, None]:
    async def start(seconds: float) -> Figures:
        source = _IMPORT.format(library=module.format("wide"), module=module.format("large"))
        cpu, size = map(float, subprocess.check_output([sys.executable, "-c", source], timeout=50).split())
        return {"cpu_ms": cpu * 1e3, "size_mb": size / 1e6}

    wide, shop = import_module(module.format("wide")).Wide, import_module(module.format("shop"))
    page = (await Handlers(shop, 2).list(shop.Query(page_size=100))).SerializeToString()
    message = wide(**_SET)
    yield {
        "import": start,
        "wide-encode": partial(_repeat, message.SerializeToString),
        "wide-decode": partial(_repeat, partial(wide.FromString, message.SerializeToString())),
        "one-field": partial(_repeat, lambda: shop.Page.FromString(page).next),
    }
