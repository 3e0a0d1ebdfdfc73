"""How an ``EmbeddedNode`` starts, stops and fails."""

import json
from contextlib import suppress

import anyio
import pytest

from orbit_net.actors import connect
from orbit_net.errors import ConfigurationError, OrbitError, StateMachineFailed
from orbit_net.health import ServingStatus
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue, UserCommand
from support.embedded_nodes import ANN, Amount, change, host, is_ready, member, peers_named, running, secret
from support.settle import until

pytestmark = pytest.mark.anyio


class Failing(KeyValueStore):
    def apply(self, index, command):
        raise StateMachineFailed("the database is locked")


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
@pytest.mark.parametrize("is_secured", [False, True], ids=["open", "secured"])
async def test_open_call_commits_and_writes_while_its_node_stops(tmp_path, is_leader, is_secured):
    peers, called, results = peers_named("a", "b", "c"), anyio.Event(), []
    options = {"participants": {"Account": Amount()}, "hosts": {"Account": list(peers)}}
    if is_secured:
        options["security"] = secret(authorize=lambda _: None)
        options["anonymous"] = True

    async def invoke(request):
        called.set()
        await until(lambda: node.server._draining)
        await change(node, ANN, within=10)
        await ReplicatedKeyValue(node.raft).put("colour", "green")
        return json.dumps(await ReplicatedKeyValue(node.raft).get("colour"))

    async def call(client):
        results.append(await client.ref("Account", "ann").invoke("pay"))

    async with running(member(name, peers, tmp_path, invoke=invoke, **options) for name in peers) as nodes:
        owner = await nodes[0].transactions.sender.resolver.resolve_addressable(ANN)
        [node] = [each for each in nodes if each.raft.node_id == owner]
        wanted = node if is_leader else next(each for each in nodes if each is not node)
        [leader] = [each for each in nodes if each.raft.is_leader()]
        if leader is not wanted:
            await leader.raft.transfer_leadership(wanted.raft.node_id)
            await wanted.raft.read_index()
        async with connect(peers[owner.key]) as client, anyio.create_task_group() as tasks:
            tasks.start_soon(call, client)
            await called.wait()
            await node.server.drain()
        assert (results, node.transactions.state(ANN)) == (["green"], 70)


async def test_failure_ends_the_block_and_each_wait_with_its_error(tmp_path):
    node, seen = member("a", peers_named("a"), tmp_path, state_machine=Failing()), []

    async def watch(wait):
        with pytest.raises(StateMachineFailed) as failure:
            await wait()
        seen.append(failure.value)

    async def run():
        async with node, anyio.create_task_group() as tasks:
            await node.wait_ready()
            tasks.start_soon(watch, node.wait_stopped)
            tasks.start_soon(watch, node.run)
            with suppress(OrbitError):
                await node.raft.propose(UserCommand(1))
            await anyio.sleep_forever()

    with pytest.raises(StateMachineFailed, match="locked") as failure:
        await run()
    assert seen == [failure.value] * 2
    assert {node.health.get(name) for name in ("readiness", "", "orbit")} == {ServingStatus.NOT_SERVING}


async def test_node_without_raft_is_ready_on_entry_and_its_waits_end_with_its_stop(tmp_path):
    async with anyio.create_task_group() as tasks, host("a", peers_named("a"), tmp_path, {"Account": "a"}) as node:
        assert is_ready(node)
        tasks.start_soon(node.wait_stopped)
    assert not is_ready(node)
    with pytest.raises(ConfigurationError, match="closed"):
        await node.wait_ready()


async def test_wait_for_a_group_ends_when_the_node_closes(tmp_path):
    async def wait():
        with pytest.raises(OrbitError):
            await node.wait_ready()

    async with anyio.create_task_group() as tasks, member("a", peers_named("a", "b"), tmp_path) as node:
        tasks.start_soon(wait)
        await anyio.wait_all_tasks_blocked()
    assert not is_ready(node)


async def test_node_must_be_entered_exactly_once():
    node = EmbeddedNode("a", peers_named("a"))
    for wait in (node.run, node.wait_ready, node.wait_stopped):
        with pytest.raises(ConfigurationError, match="async with"):
            await wait()
    async with node:
        with pytest.raises(ConfigurationError, match="once"):
            await node.open()
        assert is_ready(node)


@pytest.mark.slow
async def test_port_in_use_names_the_remedy_and_frees_the_folder(tmp_path):
    peers, both = peers_named("a"), {"participants": {"Account": Amount()}}
    async with EmbeddedNode("a", peers):
        with pytest.raises(ConfigurationError, match="listen="):
            await member("a", peers, tmp_path, **both).open()
    async with member("a", peers, tmp_path, **both) as node:
        await change(node, ANN)


async def test_node_listens_elsewhere_than_its_address_in_peers():
    [address] = peers_named("a").values()
    async with (
        EmbeddedNode("a", {"a": "a.invalid:1"}, listen=address, invoke=lambda _: "7"),
        connect(address) as client,
    ):
        assert await client.ref("Any", "1").invoke("get") == 7


@pytest.mark.slow
async def test_cancellation_at_any_point_of_the_start_frees_the_folder_and_the_port(tmp_path):
    peers, both = peers_named("a"), {"participants": {"Account": Amount()}}

    async def cancel_after(turns):
        for _ in range(turns):
            await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()

    for turns in (0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cancel_after, turns)
            async with member("a", peers, tmp_path, **both):
                await anyio.sleep_forever()
    async with member("a", peers, tmp_path, **both) as node:
        await change(node, ANN)
        assert node.transactions.state(ANN) == 70
