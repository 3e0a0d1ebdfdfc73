"""The client of etcd without an etcd: what it says when nobody answers."""

import anyio
import pytest
from anyio.abc import SocketAttribute

from orbit_net.directory import EtcdClient, EtcdSettings
from orbit_net.errors import OrbitTimeout
from orbit_net.observe import CallEnded, observe
from orbit_net.proto.etcdserverpb import LeaseKeepAliveResponse
from orbit_net.proto.etcdserverpb.services import LeaseBase
from orbit_net.server import Server
from orbit_net.status import Status
from support.patience import HANG, until_begun

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_a_try_cut_short_hides_no_reason():
    """Whoever waited in vain is told why etcd was not reached, though the last try still waited for a connection."""
    connections, told = 0, ""

    async def drop_the_first(stream):
        nonlocal connections
        connections += 1
        async with stream:
            if connections > 1:
                await anyio.sleep_forever()

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, drop_the_first)
        endpoint = f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}"

        async def ask(timeout):
            nonlocal connections, told
            connections = 0
            settings = EtcdSettings(timeout=timeout, try_timeout=5.0, pause=0.01)
            async with EtcdClient([endpoint], settings=settings) as client:
                with pytest.raises(OrbitTimeout) as raised:
                    await client.range(b"key")
            told = str(raised.value)

        await until_begun(ask, lambda: connections > 1, first=0.3)
        assert "DEADLINE_EXCEEDED: Deadline exceeded; there was no connection: no gRPC connection to 127.0.0.1" in told
        tasks.cancel_scope.cancel()


class Leases(LeaseBase):
    """Prolongs any lease, as etcd does: until nobody asks for more."""

    async def lease_keep_alive(self, stream):
        """Give each seven seconds."""
        async for request in stream:
            await stream.send_message(LeaseKeepAliveResponse(id=request.id, ttl=7))


async def test_a_renewal_is_a_call_that_succeeds():
    """Nodes renew their leases all the time: a cluster that is well has no failed calls to show for it."""
    ends = []
    with observe(ends.append, CallEnded), anyio.fail_after(HANG):
        async with Server([Leases()]) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with EtcdClient([target]) as client:
                await client.keep_alive(1, timeout=HANG)
    assert [(end.status, end.message) for end in ends] == [(Status.OK, None)] * 2
