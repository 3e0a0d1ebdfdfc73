"""A reminder has no caller, also when another node finds that it is due."""

import pytest

from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net._rpc.call_variables import handled_call
from orbit_net._transports.common.model.message import REMIND
from orbit_net.actors import Actor
from orbit_net.model import Invocation
from orbit_net.testing import virtual_time
from support.cluster import cluster

pytestmark = pytest.mark.anyio


async def test_reminder_from_another_node_has_no_call():
    calls = []

    class Alarm(Actor[None]):
        async def on_activate(self) -> None:
            calls.append(handled_call.get())

        async def ring(self) -> None:
            pass

    async with virtual_time(), cluster("a", "b", actor=Alarm, store=MemoryStore()) as ([node, _], _):
        for key in range(8):
            await node.invoke(Invocation(node.ref(Alarm, key).reference, REMIND, "[]"))
    assert calls == [None] * 8
