"""A follower's ``read_index()`` returns only when its own state machine is whole, and has every acknowledged write."""

from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.raft.forwarding.forwarder import Forwarder
from orbit_net.raft import AppendEntriesRequest, UserCommand
from support.raft_in_memory import CONFIG, ForwardingTransport, Ledger, memory_cluster
from support.settle import turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

FORWARD = replace(CONFIG, forward=True, snapshot_threshold=4)


def withhold_entries(cluster, node):
    """Drop the entries for ``node``. It still gets heartbeats and snapshots."""
    cluster.drops = lambda message: (
        message.target == str(node) and isinstance(message, AppendEntriesRequest) and message.entries
    )


async def read(cluster, node, results):
    await cluster.nodes[node].read_index()
    results.append(list(cluster.machines[node].items))


async def test_read_waits_until_the_follower_has_applied_its_index():
    async with memory_cluster(transport=ForwardingTransport, config=FORWARD) as cluster:
        leader, node, results = await cluster.leader(), cluster.followers()[0], []
        withhold_entries(cluster, node)
        await leader.propose(UserCommand(1))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(read, cluster, node, results)
            await anyio.sleep(1)
            assert not results
            cluster.drops = lambda message: False
        assert results == [[1]]


class SteppedLedger(Ledger):
    """Is empty during a restore, which lasts while ``is_paused``."""

    def __init__(self):
        super().__init__()
        self.is_paused, self.restoring = True, anyio.Event()

    def snapshot_pieces(self):
        return [self.snapshot()]

    def restore_pieces(self, pieces):
        self.items = []
        if (data := b"".join(pieces)) == b"[]":  # the initial state
            return
        self.restoring.set()
        while self.is_paused:
            yield
        self.restore(data)


async def test_read_whose_index_is_applied_waits_for_a_restore_that_has_started_since(monkeypatch):
    async with memory_cluster(transport=ForwardingTransport, config=FORWARD) as cluster:
        leader, node, machine = await cluster.leader(), cluster.followers()[0], SteppedLedger()
        await cluster.stop(node)
        follower = await cluster.start(node, state_machine=machine)
        await follower.propose(UserCommand(0))
        withhold_entries(cluster, node)
        responses, results = [], []
        with monkeypatch.context() as patch:
            patch.setattr(Forwarder, "receive", lambda *arguments: responses.append(arguments))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(read, cluster, node, results)
                await until(lambda: responses)
                for number in range(1, 10):
                    await leader.propose(UserCommand(number))
                await machine.restoring.wait()
                patch.undo()
                Forwarder.receive(*responses[0])
                await turns(50)
                machine.is_paused = False
        assert results[0][:1] == [0]  # not the empty state of the restore
