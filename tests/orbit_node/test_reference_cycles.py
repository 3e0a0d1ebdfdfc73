"""Invocations leave no reference cycles, however they end."""

from contextlib import suppress

import anyio
import pytest

from orbit_net.errors import ConfigurationError, OrbitError
from support.cluster import Ledger, cluster
from support.garbage import no_cycles

pytestmark = [pytest.mark.anyio, pytest.mark.stress]

TIMES = 250


async def _fail(ref):
    with pytest.raises(OrbitError):
        await ref.invoke("fail", "no money")


async def _crash(ref):
    with suppress(OrbitError):
        await ref.invoke("crash")


async def _refuse(ref):
    with suppress(OrbitError):
        await ref.invoke("nope")


async def _misuse(ref):
    with suppress(ConfigurationError):
        await ref.invoke("add", object())


async def _cancel(ref):
    with anyio.CancelScope() as scope:
        scope.cancel()
        await ref.invoke("wait", "g")


async def _time_out(ref):
    with suppress(OrbitError):
        await ref._node.ref("Ledger", ref.reference.key, timeout=0.0).invoke("wait", "g")


async def _go_late(ref):
    with suppress(OrbitError):
        await ref._node.ref("Ledger", ref.reference.key, timeout=0.001).invoke("wait", "g")


@pytest.mark.cpython
@pytest.mark.parametrize("end", [_fail, _crash, _refuse, _misuse, _cancel, _time_out, _go_late])
@pytest.mark.parametrize("near", [True, False])
async def test_failed_invocations_leave_no_reference_cycles(end, near):
    async with cluster("n1", "c1") as ([node, caller], _):
        Ledger.gates["g"] = anyio.Event()
        Ledger.gates["g"].set()
        ref = (node if near else caller).ref("Ledger", "a")
        for _ in range(5):
            await end(ref)
        with no_cycles(TIMES):
            for _ in range(TIMES):
                await end(ref)
        assert await ref.invoke("read") == 0
