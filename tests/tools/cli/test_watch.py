"""Asking the nodes of a cluster: each by itself."""

import anyio
import pytest

from orbit_net._tools.cli.cluster import NodeList
from orbit_net._tools.cli.cluster.node_screen import node_screen
from orbit_net._tools.cli.cluster.picture import table_lines
from orbit_net._tools.cli.cluster.watch import ClusterWatch
from orbit_net.client import Channel
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.proto.orbit.node import TransactionReport
from orbit_net.server import Server
from support.operators import MadeUpNode, made_up_cluster
from support.patience import HANG
from support.settle import until

pytestmark = pytest.mark.anyio


class Watching:
    """Runs a watch for as long as it is entered."""

    def __init__(self, *targets, patience=HANG):
        self.census = NodeList(targets, anyio.current_time())
        self._watch = ClusterWatch(self.census, Channel, interval=0.01, patience=patience)

    async def __aenter__(self):
        self._tasks = await anyio.create_task_group().__aenter__()
        self._tasks.start_soon(self._watch.run)
        return self.census

    async def __aexit__(self, *error):
        self._tasks.cancel_scope.cancel()
        return await self._tasks.__aexit__(*error)


async def test_a_node_that_does_not_answer_delays_no_other():
    """The others are asked on and on while it is waited for."""
    async with made_up_cluster("node-1", "node-2", "node-3") as (servers, nodes):
        nodes["node-2"].silence = anyio.Event()
        async with Watching(servers["node-1"].address) as census:
            await until(lambda: min(nodes["node-1"].asked, nodes["node-3"].asked) > 5)
            found = {sighting.name: sighting.answers for sighting in census}
            assert found == {"node-1": True, "node-2": False, "node-3": True}
            assert nodes["node-2"].asked == 1
            nodes["node-2"].silence.set()
            await until(lambda: all(sighting.answers for sighting in census))


async def test_transactions_in_doubt_are_asked_for():
    """Where there are some."""
    async with made_up_cluster("node-1", "node-2") as (servers, nodes):
        nodes["node-2"].fields["transactions"] = TransactionReport(in_doubt=1, oldest_in_doubt=75.0)
        async with Watching(servers["node-1"].address) as census:
            await until(lambda: len(census) == 2 and all(sighting.answers for sighting in census))
            [idle, doubtful] = census
            assert (idle.doubts, nodes["node-1"].listed) == ((), None)
            assert nodes["node-2"].listed.in_doubt
            text = [line.plain for table in node_screen(doubtful, 0.0).tables for line in table_lines(table)]
            row = text[text.index("IN DOUBT") + 2]
            assert " ".join(row.split()) == "tx-17 node-9 prepared 1 min 15 s Account/7, Account/9"


async def test_patience_has_an_end():
    """A node that takes too long is said to."""
    async with made_up_cluster("node-1") as (servers, nodes):
        nodes["node-1"].silence = anyio.Event()
        async with Watching(servers["node-1"].address, patience=0.05) as census:
            await until(lambda: [sighting.failure for sighting in census] == ["the request timed out"])


async def test_a_node_that_comes_back_is_seen_at_once():
    """The delay between attempts to connect, which grows to minutes, is none of the watch's."""
    server = await Server([MadeUpNode("node-1")]).open()
    [target] = await server.listen("127.0.0.1:0")
    async with Watching(target) as census:
        sighting = census.find(target)
        await until(lambda: sighting.answers)
        await server.aclose()
        await until(lambda: sighting.failure)
        asked = sighting.asked
        await until(lambda: sighting.asked > asked + 5)
        async with Server([MadeUpNode("node-1")]) as again:
            await again.listen(target)
            await until(lambda: sighting.answers)


async def test_a_server_that_is_no_node():
    """It is told so."""
    async with Server([GrpcHealthService(HealthRegistry())]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Watching(target) as census:
            await until(lambda: "OperatorService" in next(iter(census)).failure)
