"""An idempotency key holds for its time, whatever the wall clocks do, and at the group's limit."""

from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import OutcomeUnknown, ProposalDropped
from orbit_net.observe import KeysRetained, observe
from orbit_net.raft import KeyValueStore, RaftConfig, ReplicatedKeyValue, UserCommand
from support.raft_in_memory import A, B, C, ForwardingTransport, eventually, memory_cluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

MINUTE, HOUR, DAY = 60, 3_600, 86_400
BRISK = RaftConfig(tick=0.1, heartbeat_interval=0.3, election_timeout=(1, 2), forward=True, proposal_timeout=30)
SLOW = replace(BRISK, tick=100, heartbeat_interval=1_000, election_timeout=(1_100, 1_200), proposal_timeout=9_000)
"""For a lone node, on which a day takes few ticks."""


class WallClock:
    """Follows the virtual time, ``ahead`` of it."""

    ahead = 0

    def time_ns(self):
        return int((1_800_000_000 + anyio.current_time() + self.ahead) * 1e9)


@pytest.fixture
def wall(monkeypatch):
    clock = WallClock()
    monkeypatch.setattr("orbit_net._transports.group.clock.time", clock)
    return clock


async def start_alone(cluster):
    if A in cluster.nodes:
        await cluster.stop(A)
    raft = await cluster.start(A, [A], state_machine=KeyValueStore())
    await raft.wait_leader()


async def count(cluster, key, node=A, ttl=None):
    """Return how often the key has been applied."""
    return await ReplicatedKeyValue(cluster.nodes[node]).increment(key, idempotency_key=key, idempotency_ttl=ttl)


async def test_key_holds_for_a_day_or_for_its_own_time(wall):
    async with memory_cluster((), config=SLOW) as cluster:
        await start_alone(cluster)
        counts = []
        for pause in (0, HOUR - 1, 2, DAY - HOUR - 2, 2):
            await anyio.sleep(pause)
            counts.append([await count(cluster, "usual"), await count(cluster, "hour", ttl=HOUR)])
            await count(cluster, "for ever", ttl=1e308)
        assert counts == [[1, 1], [1, 1], [1, 2], [1, 3], [2, 3]]
        assert await count(cluster, "for ever") == 1


@pytest.mark.slow
@pytest.mark.parametrize("step", [2 * DAY, -2 * DAY])
@pytest.mark.parametrize("threshold", [2, 10_000], ids=["from a snapshot", "from the log"])
async def test_keys_from_before_and_after_a_step_hold_through_a_restart_and_then_expire(wall, step, threshold):
    async with memory_cluster((), config=replace(BRISK, snapshot_threshold=threshold)) as cluster:
        await start_alone(cluster)
        await count(cluster, "before", ttl=20)
        wall.ahead = step
        await count(cluster, "after", ttl=20)
        for _ in range(2):
            assert [await count(cluster, "before"), await count(cluster, "after")] == [1, 1]
            await anyio.sleep(1)
            await start_alone(cluster)
        if step < 0:
            wall.ahead = 0  # a stop counts only by the wall clock
        await cluster.stop(A)
        await anyio.sleep(20)
        await start_alone(cluster)
        assert [await count(cluster, "before"), await count(cluster, "after")] == [2, 2]


@pytest.mark.parametrize("step", [2 * DAY, -2 * DAY])
async def test_key_holds_under_each_leader_although_the_clock_steps_between_them(wall, step):
    async with memory_cluster((), transport=ForwardingTransport, config=BRISK) as cluster:
        for node in (A, B, C):
            await cluster.start(node, state_machine=KeyValueStore())
        await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))
        keys = []
        for ahead in (0, step, 0, step):
            wall.ahead = ahead
            await (await cluster.leader()).transfer_leadership()
            keys.append(f"order-{len(keys)}")
            assert [await count(cluster, key) for key in keys] == [1] * len(keys)


async def test_node_that_starts_with_a_clock_that_is_ahead_goes_by_its_peers(wall):
    async with memory_cluster((), config=BRISK) as cluster:
        await start_alone(cluster)
        await count(cluster, "order")
        right = str(wall.time_ns() // 1_000_000)
        wall.ahead = 2 * DAY
        await start_alone(cluster)
        node_of(cluster.nodes[A]).support.report(str(B), {"orbit-raft-clock": right})
        assert await count(cluster, "order") == 1


@pytest.mark.parametrize("threshold", [2, 10_000], ids=["from a snapshot", "from the log"])
async def test_oldest_key_with_the_default_time_makes_room_after_ten_minutes(wall, threshold):
    events = []
    config = replace(BRISK, tick=10, heartbeat_interval=10, election_timeout=(20, 30), proposal_timeout=100)
    async with memory_cluster(
        (), config=replace(config, max_idempotency_keys=3, snapshot_threshold=threshold)
    ) as nodes:
        await start_alone(nodes)
        await count(nodes, "explicit", ttl=DAY)
        await count(nodes, "first")
        await anyio.sleep(5 * MINUTE)
        await count(nodes, "second")
        await start_alone(nodes)
        with pytest.raises(ProposalDropped, match=r"has 3 idempotency keys.*max_idempotency_keys"):
            await count(nodes, "third")
        assert await count(nodes, "first") == 1
        await anyio.sleep(15 * MINUTE)
        with observe(events.append, KeysRetained):
            assert await count(nodes, "third") == 1
        assert [await count(nodes, key) for key in ("explicit", "second", "first")] == [1, 1, 2]
    [retained] = events
    assert (retained.keys, retained.seconds // MINUTE) == (3, 15)


@pytest.mark.slow
@pytest.mark.parametrize(("ttl", "is_resent"), [(None, True), (5, False)])
async def test_command_is_resent_only_while_its_key_holds(wall, ttl, is_resent):
    config = replace(BRISK, snapshot_threshold=4)
    async with memory_cluster(transport=ForwardingTransport, config=config) as cluster:
        leader, [follower, *_] = await cluster.leader(), cluster.followers()
        await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))
        await cluster.nodes[follower].propose(UserCommand("first use"), idempotency_key="first use")
        cluster.drops = lambda message: message.target == str(follower) and getattr(message, "entries", ())
        results = []

        async def sell():
            try:
                await cluster.nodes[follower].propose(UserCommand("sale"), idempotency_key="one", idempotency_ttl=ttl)
                results.append("applied")
            except OutcomeUnknown:
                results.append("unknown")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(sell)
            await eventually(lambda: "sale" in cluster.machines[leader.node_id].items)
            cluster.isolated = {follower}
            await anyio.sleep(6)
            for number in range(50):  # a snapshot then hides the outcome
                await leader.propose(UserCommand(number))
            await eventually(lambda: leader.storage.snapshot.index > 20)
            cluster.drops, cluster.isolated = lambda message: False, set()
        assert results == ["applied" if is_resent else "unknown"]
        assert cluster.machines[leader.node_id].items.count("sale") == 1
