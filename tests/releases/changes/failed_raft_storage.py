"""The disk of a Raft node gets full, which stops the node. Its server must not go on as if the node were healthy.

Changed in 0.8.0: `start_raft_server` drains
0.7.0: still serving
now: StorageError
"""

from contextlib import suppress

import anyio

from orbit_net import orbit_rs as orbit
from orbit_net.errors import StorageError
from orbit_net.raft import KeyValueStore, MemoryStorage, ReplicatedKeyValue


class Disk(MemoryStorage):
    is_full = False

    def persist(self, hard_state, snapshot, entries):
        if self.is_full:
            raise StorageError("no space left on device")
        super().persist(hard_state, snapshot, entries)


async def serve(raft, *, task_status):
    try:
        with anyio.move_on_after(5):
            await orbit.start_raft_server(raft, "127.0.0.1:0", task_status=task_status)
        print("still serving")
    except StorageError:
        print("StorageError")


async def main():
    node, store, disk = orbit.NodeId("a"), KeyValueStore(), Disk()
    async with (
        orbit.RaftConsensus(node, [node], state_machine=store, storage=disk) as raft,
        anyio.create_task_group() as tasks,
    ):
        await tasks.start(serve, raft)
        await raft.start(orbit.GrpcRaftTransport(node, {}))
        await raft.wait_leader()
        disk.is_full = True
        with suppress(StorageError):
            await ReplicatedKeyValue(raft, store).put("x", 1)


anyio.run(main)
