"""A lock and a watch on embedded nodes whose connections are cut."""

import shutil
from contextlib import AsyncExitStack, suppress
from itertools import permutations
from uuid import uuid4

import anyio
import pytest

from orbit_net.raft import KeyValueStore, ReplicatedKeyValue
from support.embedded_nodes import member, peers_named
from support.replicated_nodes import bank
from support.settle import until
from support.tcp_link import TcpLink, tcp_link

pytestmark = [pytest.mark.anyio, pytest.mark.slow(all_loops=True)]


async def test_no_two_holders_overlap_and_tokens_rise_when_each_holder_is_cut_off(tmp_path):
    peers, links = peers_named("a", "b", "c"), {}
    inside, turns, seen, ready = [], [], {}, set()

    async def follow(name, values):
        async for _, seen[name] in values.watch("token"):
            pass

    async def work(name, values):
        while True:
            with suppress(TimeoutError):
                async with values.lock("job", ttl=4) as token:
                    assert not inside
                    inside.append(name)
                    try:
                        await values.put("token", token)
                        turns.append((name, token))
                        await anyio.sleep_forever()
                    finally:
                        inside.remove(name)

    async def run(name):
        proxied = {target: f"127.0.0.1:{link.port}" for (source, target), link in links.items() if source == name}
        async with member(name, peers | proxied, tmp_path) as node, anyio.create_task_group() as own:
            own.start_soon(follow, name, ReplicatedKeyValue(node.raft))
            await node.wait_ready()
            ready.add(name)
            await work(name, ReplicatedKeyValue(node.raft))

    async with AsyncExitStack() as stack:
        for source, target in permutations(peers, 2):
            links[source, target] = await stack.enter_async_context(tcp_link(int(peers[target].rpartition(":")[2])))
        tasks = await stack.enter_async_context(anyio.create_task_group())
        for name in peers:
            tasks.start_soon(run, name)
        await until(lambda: turns and len(ready) == 3)
        for cut in (TcpLink.silence, TcpLink.refuse):
            await until(lambda: [seen.get(name) for name in peers] == [turns[-1][1]] * 3)
            holder = turns[-1][0]
            around = [link for ends, link in links.items() if holder in ends]
            for link in around:
                await cut(link)
            await until(lambda holder=holder: turns[-1][0] != holder)
            for link in around:
                await link.restore()
        tasks.cancel_scope.cancel()
    tokens = [token for _, token in turns]
    assert len(tokens) >= 3
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("lost", ["ab", "abc"])
async def test_tokens_rise_after_the_loss_of_the_disks_that_had_them(tmp_path, lost):
    async def take():
        async with ReplicatedKeyValue(nodes.nodes["a"].raft).lock("job") as token:
            return token

    async with bank(tmp_path, machine=KeyValueStore) as nodes:
        await nodes.stop("c")
        earlier = [await take() for _ in range(5)]
        await nodes.stop()
        for name in lost:
            shutil.rmtree(tmp_path / name)
        await nodes.start(*"abc")
        assert await take() > max(earlier)


async def test_node_leaves_the_queue_of_a_lock_with_its_last_waiter(tmp_path):
    async def wait_for_lock():
        async with ReplicatedKeyValue(nodes.nodes["b"].raft).lock("job"):
            pass

    def is_queued():
        return any(row.startswith("lock-queue/") for row in nodes.table("b"))

    async with bank(tmp_path, machine=KeyValueStore) as nodes:
        values = ReplicatedKeyValue(nodes.nodes["a"].raft)
        await values.put("job", {"lock": "holder 0", "ttl": 600, "write": 1})
        await ReplicatedKeyValue(nodes.nodes["b"].raft).get("job")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait_for_lock)
            while not is_queued():
                await values.put("job", {"lock": uuid4().hex, "ttl": 600, "write": 1})
            tasks.cancel_scope.cancel()
        assert not is_queued()
