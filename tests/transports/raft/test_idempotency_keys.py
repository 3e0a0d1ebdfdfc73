"""``propose(idempotency_key=)`` applies a command once, with any state machine."""

from dataclasses import replace

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._transports.group.receipts import Receipts
from orbit_net._transports.group.support import own_report
from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import ConfigurationError, NotLeader, ProposalDropped, RaftError
from orbit_net.raft import KeyValueStore, NodeLeave, ReplicatedKeyValue, UserCommand
from orbit_net.status import Status
from support.raft_in_memory import CONFIG, A, B, C, ForwardingTransport, Ledger, eventually, memory_cluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

FORWARDING = replace(CONFIG, forward=True, snapshot_threshold=4, proposal_timeout=30)


class Shop(Ledger):
    """Returns the number of its items. It refuses ``"sale"`` before ``"stock"``."""

    def apply(self, index, command):
        if command == UserCommand("sale") and "stock" not in self.items:
            raise GRPCError(Status.FAILED_PRECONDITION, "sold out")
        super().apply(index, command)
        return (1, 2) if command == UserCommand("tuple") else len(self.items)


async def start(cluster, *nodes):
    for node in nodes or (A, B, C):
        await cluster.start(node, state_machine=Shop())
    await cluster.leader()
    await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))


def forwarding():
    return memory_cluster((), transport=ForwardingTransport, config=FORWARDING)


async def test_concurrent_and_later_repetitions_get_the_first_index_and_result():
    async with forwarding() as cluster:
        await start(cluster)
        results = []

        async def propose(node):
            results.append(await cluster.nodes[node].propose(UserCommand({"a": 1, "b": 2}), idempotency_key="one"))

        async with anyio.create_task_group() as tasks:
            for node in (A, B, C) * 2:
                tasks.start_soon(propose, node)
        results.append(await cluster.nodes[A].propose(UserCommand({"b": 2, "a": 1}), idempotency_key="one"))
        assert results == [results[0]] * 7
        assert [len(machine.items) for machine in cluster.machines.values()] == [1] * 3
        with pytest.raises(ProposalDropped, match="already used for another request"):
            await cluster.nodes[B].propose(UserCommand("other"), idempotency_key="one")


async def test_receipt_reaches_a_new_member_in_a_snapshot():
    async with forwarding() as cluster:
        await start(cluster)
        first = await cluster.nodes[A].propose(UserCommand("x"), idempotency_key="one")
        [follower, *_] = cluster.followers()
        await cluster.stop(follower)
        del cluster.disks[follower]
        leader = await cluster.leader()
        for number in range(50):
            await leader.propose(UserCommand(number))
        await eventually(lambda: leader.storage.snapshot.index > first.index)
        await start(cluster, follower)
        await leader.transfer_leadership(follower)
        assert await cluster.nodes[follower].propose(UserCommand("x"), idempotency_key="one") == first
        assert cluster.machines[follower].items.count("x") == 1


async def test_command_is_resent_if_a_snapshot_hides_its_outcome():
    async with forwarding() as cluster:
        await start(cluster)
        leader, [follower, *_] = await cluster.leader(), cluster.followers()
        await leader.propose(UserCommand("stock"), idempotency_key="first use")
        await cluster.nodes[follower].read_index()
        cluster.drops = lambda message: message.target == str(follower) and getattr(message, "entries", ())
        results = []

        async def sell():
            results.append(await cluster.nodes[follower].propose(UserCommand("sale"), idempotency_key="one"))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(sell)
            await eventually(lambda: "sale" in cluster.machines[leader.node_id].items)
            for number in range(50):
                await leader.propose(UserCommand(number))
            await eventually(lambda: leader.storage.snapshot.index > 20)
            cluster.drops = lambda message: False
        assert (results[0].result, cluster.machines[follower].items.count("sale")) == (2, 1)


async def test_command_that_raises_leaves_its_key_unused():
    async with forwarding() as cluster:
        await start(cluster)
        with pytest.raises(GRPCError, match="sold out"):
            await cluster.nodes[A].propose(UserCommand("sale"), idempotency_key="one")
        await cluster.nodes[A].propose(UserCommand("stock"))
        for node in (B, C):
            assert (await cluster.nodes[node].propose(UserCommand("sale"), idempotency_key="one")).result == 2


async def test_result_that_is_no_json_reaches_only_the_first_caller_and_nothing_runs_twice():
    async with forwarding() as cluster:
        await start(cluster)
        assert (await cluster.nodes[A].propose(UserCommand("tuple"), idempotency_key="one")).result == (1, 2)
        with pytest.raises(RaftError, match=r"was applied in entry .* cannot be repeated"):
            await cluster.nodes[A].propose(UserCommand("tuple"), idempotency_key="one")
        assert cluster.machines[A].items == ["tuple"]


async def test_without_forwarding_only_the_leader_takes_a_key():
    async with memory_cluster() as cluster:
        leader, [follower, *_] = await cluster.leader(), cluster.followers()
        for _ in range(2):
            with pytest.raises(NotLeader):
                await cluster.nodes[follower].propose(UserCommand("x"), idempotency_key="one")
            await leader.propose(UserCommand("x"), idempotency_key="one")
        assert cluster.machines[leader.node_id].items == ["x"]
        with pytest.raises(ConfigurationError, match="change of members"):
            await leader.propose(NodeLeave(follower), idempotency_key="two")


async def test_group_that_uses_no_key_has_only_the_bytes_of_its_state_machine_in_a_snapshot():
    async with forwarding() as cluster:
        await start(cluster)
        await cluster.nodes[A].propose(UserCommand("x"))
        _, pieces = await node_of(cluster.nodes[A]).take_snapshot()
        assert b"".join(pieces) == b'["x"]'


REPORT_OF_0_13 = {"orbit-raft-system-format": "1"}


@pytest.mark.parametrize(
    ("metadata", "text"),
    [(None, "has not reported"), ({}, "runs an older release"), (REPORT_OF_0_13, "runs an older release")],
)
async def test_first_key_is_refused_until_every_member_has_reported_that_it_knows_keys(metadata, text, caplog):
    async with forwarding() as cluster:
        await start(cluster)
        leader, [new, old] = await cluster.leader(), cluster.followers()
        support = node_of(leader).support
        support.expect_reports()
        support.report(str(new), own_report())
        if metadata is not None:
            support.report(str(old), metadata)
        before = leader.status().last_index
        with pytest.raises(ProposalDropped, match=f"{old} {text}"):
            await cluster.nodes[new].propose(UserCommand("x"), idempotency_key="one")
        assert leader.status().last_index == before
        assert (f"{old} runs orbit_net 0.13" in caplog.text) == (metadata is REPORT_OF_0_13)
        support.report(str(old), own_report())
        await cluster.nodes[new].propose(UserCommand("x"), idempotency_key="one")


async def test_increment_counts_each_call_once_and_refuses_other_values():
    async with forwarding() as cluster:
        a, b, c = [ReplicatedKeyValue(await cluster.start(node, state_machine=KeyValueStore())) for node in (A, B, C)]
        assert [await a.increment("sold"), await b.increment("sold"), await c.increment("sold", by=-5)] == [1, 2, -3]
        assert [await each.increment("sold", 10, idempotency_key="order") for each in (a, b, c)] == [7] * 3
        with pytest.raises(ProposalDropped, match="already used"):
            await a.increment("visits", 10, idempotency_key="order")
        for value in ("7", True, 7.0, [7]):
            await a.put("other", value)
            with pytest.raises(ConfigurationError, match=f"'other': its value is of type {type(value).__name__}"):
                await b.increment("other", idempotency_key="refused")
            assert await c.get("other") == value
        for by in (1.0, True, "1", 1 << 64):
            with pytest.raises(ConfigurationError, match="an int of"):
                await a.increment("sold", by)
        assert await b.get("sold") == 7


async def test_refusal_names_the_older_member_although_the_timeout_ends_a_later_try():
    async with forwarding() as cluster:
        await start(cluster)
        leader = await cluster.leader()

        def object_and_fall_silent(members):
            cluster.drops = lambda message: True
            return "c runs an older release"

        node_of(leader).support.objection = object_and_fall_silent
        with pytest.raises(ProposalDropped, match="c runs an older release"):
            await leader.propose(UserCommand("x"), idempotency_key="one", timeout=2.5 * CONFIG.heartbeat_interval)


async def test_expired_receipts_are_evicted_in_bounded_steps_and_a_renewed_one_stays():
    receipts = Receipts()
    for number in range(250):
        receipts.add(str(number), "print", 1_000 + number, number, "null")
    receipts.add("0", "print", 9_000, 251, "null")
    sizes = []
    for _ in range(3):
        receipts.evict(5_000, 1_000)
        sizes.append(len(receipts.by_name))
    assert (sizes, receipts.find("0", 5_000).log_index) == ([150, 50, 1], 251)
