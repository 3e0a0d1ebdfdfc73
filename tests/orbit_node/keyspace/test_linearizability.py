"""Linearizability of the key space under partitions and leader changes."""

from itertools import count
from random import Random

import anyio
import pytest

from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
from orbit_net.errors import NotLeader, RpcError
from orbit_net.proto.etcdserverpb import (
    Compare,
    CompareCompareResult,
    CompareCompareTarget,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, WatchStub
from orbit_net.raft import RaftConfig
from orbit_net.testing import virtual_time
from support.keyspace_cluster import keyspace_cluster
from support.simulation.linearizability import Operation, is_linearizable

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

CONFIG = RaftConfig(election_timeout=(0.6, 1.2), heartbeat_interval=0.2, tick=0.1, proposal_timeout=2.0)
KEYS = [b"a", b"b", b"c"]


class OwnKv:
    """The stub of a node's own requests: to the leader if possible, else to its member, and never repeated."""

    def __init__(self, node):
        self._node = node

    def __getattr__(self, verb):
        async def call(request):
            def send(channel, options):
                return getattr(KvStub(channel), verb)(request, **options)

            try:
                return await self._node.etcd._host.route.send_to_leader(send, 3.0)
            except NotLeader:
                return await send(self._node.channel, {})

        return call


class Client:
    """Writes, reads and swaps keys by one node, and notes what it was told; ``clock`` orders what all do."""

    def __init__(self, kv, random, clock, history):
        self._kv = kv
        self._random, self._clock, self._history = random, clock, history
        self._seen = dict.fromkeys(KEYS)

    async def work(self, steps):
        """Do so many things, with pauses."""
        for _ in range(steps):
            key, value = self._random.choice(KEYS), b"%d" % next(self._clock)
            kind = self._random.choice(["read", "write", "cas"])
            argument = {"read": None, "write": value, "cas": (self._seen[key], value)}[kind]
            operation = Operation(kind, argument, None, next(self._clock), None)
            self._history[key].append(operation)
            try:
                operation.result = await getattr(self, f"_{kind}")(key, argument)
                operation.returned = next(self._clock)
            except RpcError:
                pass  # it may have been done, or be done yet
            await anyio.sleep(self._random.random() * 0.4)

    async def _read(self, key, _):
        answer = await self._kv.range(RangeRequest(key=key))
        self._seen[key] = answer.kvs[0].value if answer.kvs else None
        return self._seen[key]

    async def _write(self, key, value):
        await self._kv.put(PutRequest(key=key, value=value))

    async def _cas(self, key, argument):
        expected, value = argument
        there = {"target": CompareCompareTarget.VALUE, "value": expected}
        absent = {"target": CompareCompareTarget.VERSION, "version": 0}
        compare = Compare(result=CompareCompareResult.EQUAL, key=key, **(absent if expected is None else there))
        put = RequestOp(request_put=PutRequest(key=key, value=value))
        return (await self._kv.txn(TxnRequest(compare=[compare], success=[put]))).succeeded


async def trouble(cluster, random, times):
    """Cut off one node after the other, from the others or from their calls as well, and let it come back."""
    for number in range(times):
        leaders = [name for name in "abc" if cluster[name].consensus.is_leader()]
        name = random.choice("abc" if number % 2 or not leaders else leaders)
        cluster.wires.cut.add(f"default:{name}")
        if random.random() < 0.5:
            cluster.network.down.add(f"{name}:1")
            await cluster.network.cut()
        await anyio.sleep(random.uniform(1.0, 4.0))
        cluster.wires.cut.clear()
        cluster.network.down.clear()
        await anyio.sleep(random.uniform(0.2, 2.0))


async def listen(node, told):
    """Note every event of every key, in one watch from the beginning."""
    async with WatchStub(node.channel).watch() as stream:
        create = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=told[-1][0] + 1 if told else 2)
        await stream.send_message(WatchRequest(create_request=create))
        async for news in stream:
            told += [(event.kv.mod_revision, event.kv.key, event.kv.value) for event in news.events]


async def listen_on(node, told):
    """Go on where the watch has ended, as clients do."""
    while True:
        try:
            await listen(node, told)
        except RpcError:
            await anyio.sleep(0.1)


async def history_of(seed, troubles=8):
    """Return what clients did and were told in bad times, and what the watches of each node have told."""
    random, clock, history = Random(seed), count(), {key: [] for key in KEYS}
    told = {name: [] for name in "abc"}
    async with keyspace_cluster("abc", config=CONFIG) as cluster, virtual_time():
        async with anyio.create_task_group() as watching:
            for name in "abc":
                watching.start_soon(listen_on, cluster[name], told[name])
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(trouble, cluster, random, troubles)
                nodes = list(cluster.nodes.values())
                for kv in [*(KvStub(node.channel) for node in nodes), *map(OwnKv, nodes)]:
                    client = Client(kv, Random(random.random()), clock, history)
                    tasks.start_soon(client.work, 50)
            last = (
                await KvStub(cluster["a"].channel, wait_for_ready=True).put(PutRequest(key=b"last"))
            ).header.revision
            while not all(events and events[-1][0] == last for events in told.values()):
                await anyio.sleep(0.1)
            watching.cancel_scope.cancel()
        assert not troubles or cluster["a"].consensus.get_current_term() > 1, "the leader has changed"
    assert sum(operation.returned is not None for each in history.values() for operation in each) > 100
    return history, told


@pytest.mark.release
@pytest.mark.parametrize("seed", [1, 2])
async def test_keyspace_is_linearizable_and_watches_agree_under_partitions(seed):
    history, told = await history_of(seed)
    for key, operations in history.items():
        assert is_linearizable(operations), f"{key}: {operations}"  # whole: trio's order of tasks does not come again
    assert told["a"] == told["b"] == told["c"]
    assert [revision for revision, _, _ in told["a"]] == list(range(2, told["a"][-1][0] + 1))


async def test_linearizability_check_detects_injected_stale_reads(monkeypatch):
    async def read_here(self, read, there):
        return self._members.sign(read())

    monkeypatch.setattr(KeyspaceRoute, "read", read_here)
    # In good times: outcomes that nobody knows would explain some of the old values.
    history, _ = await history_of(1, troubles=0)
    assert not all(map(is_linearizable, history.values()))
