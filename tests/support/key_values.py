"""Groups of key-value stores in memory, and the ways in which a program can extend a store. For virtual time."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace

import anyio

from orbit_net.raft import KeyValueStore, ReplicatedKeyValue, UserCommand
from support.raft_in_memory import CONFIG, A, B, C, ForwardingTransport, eventually, memory_cluster


def append_to(values, command):
    """Apply a program's own command ``{"append": [key, item]}``, which changes a list in place."""
    match command:
        case UserCommand({"append": [key, item]}):
            values.setdefault(key, []).append(item)


class OwnCommands(KeyValueStore):
    def apply(self, index, command):
        append_to(self.values, command)
        return super().apply(index, command)


class OwnSnapshot(OwnCommands):
    """Has a plain dict as ``values``, and replaces it in a restore."""

    def snapshot(self):
        return json.dumps({"values": self.values}).encode()

    def restore(self, data):
        self.values = json.loads(data)["values"]


class SlowRestore(OwnCommands):
    """Restores in place, and is empty between its steps."""

    def restore_pieces(self, pieces):
        self.values.clear()
        yield from [None] * 5
        for line in b"".join(pieces).splitlines():
            self.values.update(json.loads(line))


class Wrapper:
    def __init__(self):
        self.store = KeyValueStore()

    def apply(self, index, command):
        append_to(self.store.values, command)
        return self.store.apply(index, command)

    def snapshot(self):
        return self.store.snapshot()

    def restore(self, data):
        self.store.restore(data)


EXTENDED = [OwnCommands, OwnSnapshot, SlowRestore, Wrapper]
MACHINES = [KeyValueStore, *EXTENDED]


@asynccontextmanager
async def key_value_group(machine=KeyValueStore, members=(A, B, C), **settings):
    """Yield a cluster that forwards, once it has a leader."""
    config = replace(CONFIG, **{"forward": True, **settings})
    async with memory_cluster((), config=config, transport=ForwardingTransport) as cluster:
        for node in members:
            await cluster.start(node, members, state_machine=machine())
        await cluster.leader()
        await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))
        yield cluster


def values_of(cluster, node):
    """Return a new client on a node."""
    return ReplicatedKeyValue(cluster.nodes[node], getattr(cluster.machines[node], "store", None))


async def compact_beyond(leader, values):
    """Write until a follower that is cut off now will need a snapshot."""
    index = await values.put("fill", 0)
    while leader.storage.snapshot.index < index + 10:
        await values.put("fill", "x" * 200)
        await anyio.sleep(0.05)
