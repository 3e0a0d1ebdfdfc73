"""Finding the leader of a cluster that is electing one."""

import anyio
import pytest

from orbit_net._tools.cli.etcd.session import _status_with_leader
from orbit_net._tools.cli.failure import CommandError
from orbit_net.proto.etcdserverpb.services import MaintenanceStub
from support.keyspace_cluster import keyspace_cluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


async def test_command_waits_briefly_for_a_member_to_know_its_leader():
    async with keyspace_cluster("abc") as cluster:
        member = MaintenanceStub(cluster["c"].channel)
        leader = (await _status_with_leader(member)).leader
        cluster.wires.cut.add(str(cluster["c"].node_id))
        await anyio.sleep(9)  # its election timeout
        with pytest.raises(CommandError, match="has no leader"):
            await _status_with_leader(member)
        cluster.wires.cut.clear()
        assert (await _status_with_leader(member)).leader == leader
