"""A node that copies the log anew passes through old memberships, and wins no election on them."""

from dataclasses import replace

import anyio
import pytest

from orbit_net.errors import OutcomeUnknown
from orbit_net.raft import (
    AppendEntriesRequest,
    HardState,
    Membership,
    Role,
    TimeoutNow,
    UserCommand,
    VoteRequest,
)
from support.raft_in_memory import CONFIG, A, B, C, eventually, memory_cluster, warnings_of
from support.raftnet import Net

ONE_BY_ONE = replace(CONFIG, core=replace(CONFIG.core, max_entries=1))
LONG = 60
"""Seconds, or many election timeouts."""


async def add(cluster, node):
    await cluster.start(node, [])
    await (await cluster.leader()).add_node(node, node.key)


async def write(cluster, value):
    return (await (await cluster.leader()).propose(UserCommand(value))).index


async def grow(cluster):
    """Grow from A to three voters under C, and return the index of a write for each earlier number of voters."""
    indexes = {1: await write(cluster, "one voter")}
    await add(cluster, B)
    indexes[2] = await write(cluster, "two voters")
    await add(cluster, C)
    await (await cluster.leader()).transfer_leadership(C)
    await write(cluster, "three voters")
    return indexes


async def copy_until(cluster, nodes, index, members=()):
    """Start nodes with empty disks, and let them copy the log up to ``index``."""

    def is_beyond(message):
        entries = message.entries if isinstance(message, AppendEntriesRequest) else ()
        return message.target in map(str, nodes) and any(entry.index > index for entry in entries)

    cluster.drops = is_beyond
    await cluster.stop(*nodes)
    for node in nodes:
        del cluster.disks[node]
        await cluster.start(node, members)
    await eventually(lambda: all(cluster.nodes[node].status().last_index == index for node in nodes))


async def assert_nobody_leads(cluster, nodes):
    terms = [cluster.nodes[node].get_current_term() for node in nodes]
    await anyio.sleep(LONG)
    assert not any(cluster.nodes[node].is_leader() for node in nodes)
    assert [cluster.nodes[node].get_current_term() for node in nodes] == terms


async def assert_all_have(cluster, values):
    await eventually(lambda: all(machine.items == values for machine in cluster.machines.values()))


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("emptied", [[A], [A, B]], ids=["the founder", "two nodes"])
@pytest.mark.parametrize("members", [(), (A, B, C)], ids=["no list", "all listed, as on an OrbitNode"])
async def test_emptied_nodes_elect_nobody_where_they_were_the_only_voters(members, emptied, restarts, caplog):
    async with memory_cluster([A], config=ONE_BY_ONE) as cluster:
        indexes = await grow(cluster)
        await copy_until(cluster, emptied, indexes[len(emptied)], members)
        await cluster.stop(C)
        cluster.drops = lambda message: False
        for node in emptied if restarts else ():
            await cluster.stop(node)
            await cluster.start(node, members)
        await assert_nobody_leads(cluster, emptied)
        if not (members and restarts):  # there it campaigns, but needs the votes of all that it lists
            with pytest.raises(OutcomeUnknown, match="is catching up and starts no election; start the nodes"):
                await cluster.nodes[A].wait_leader()
            [warning] = [text for text in warnings_of(caplog) if text.startswith(f"{A} starts no Raft election")]
            assert "force a new cluster" in warning

        await cluster.start(C, [])
        await write(cluster, "after")
        await assert_all_have(cluster, ["one voter", "two voters", "three voters", "after"])


@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("members", [(A, B, C), ()], ids=["fixed members", "grown"])
async def test_cluster_whose_voters_all_catch_up_elects_a_leader(members, caplog):
    async with memory_cluster(members or [A], config=ONE_BY_ONE) as cluster:
        if not members:
            await grow(cluster)
        elif not cluster.nodes[C].is_leader():
            await (await cluster.leader()).transfer_leadership(C)
        index = await write(cluster, "copied")
        await write(cluster, "lost")
        await copy_until(cluster, [A], index, members)
        await cluster.stop(B, C)
        cluster.drops = lambda message: False
        for node in (B, C):
            del cluster.disks[node]
            await cluster.start(node, members)
        await write(cluster, "after")
        assert cluster.machines[A].items[-2:] == ["copied", "after"]
    assert not [text for text in warnings_of(caplog) if "starts no Raft election" in text]


@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_time")
async def test_emptied_node_that_has_become_the_only_voter_leads_after_a_restart():
    async with memory_cluster([A], config=ONE_BY_ONE) as cluster:
        indexes = await grow(cluster)
        await copy_until(cluster, [A], indexes[1])
        cluster.drops = lambda message: False
        for node in (B, C):
            await cluster.nodes[C].remove_node(node)
        await cluster.stop(A, B, C)
        await cluster.start(A, [])
        await write(cluster, "alone")
        assert cluster.machines[A].items[-2:] == ["three voters", "alone"]


def copying(voters):
    """Return a net whose a has lost its disk, and has copied from c the part of the log that has ``voters``."""
    net = Net(len(voters))
    first = net.elect("a")
    entries = first.log.slice(1, first.log.last_index)
    net.nodes["a"].wipe(Membership())
    net["a"].step(AppendEntriesRequest(5, "c", "a", 0, 0, entries, len(entries)))
    net.nodes["a"].collect()
    assert net["a"].log.voters == set(voters)
    return net


def campaigns(node):
    for _ in range(100):
        node.core.tick()
        node.collect()
    return node.core.role is not Role.FOLLOWER


@pytest.mark.parametrize(("voters", "expected"), [("a", False), ("ab", False), ("abc", True)])
def test_newcomer_campaigns_only_if_its_log_names_its_leader(voters, expected):
    assert campaigns(copying(voters).nodes["a"]) is expected


@pytest.mark.parametrize("voters", ["a", "ab"])
def test_newcomer_with_outdated_members_accepts_no_leadership_transfer(voters):
    core = copying(voters)["a"]
    core.step(TimeoutNow(5, "c", "a"))
    assert (core.role, core.term) == (Role.FOLLOWER, 5)


def test_newcomer_remembers_its_leader_across_a_denied_vote_and_a_restart():
    node = copying("ab").nodes["a"]
    assert not campaigns(node)
    node.core.step(VoteRequest(6, "b", "a", 0, 0))
    [response] = node.collect()
    assert (response.term, response.granted) == (6, False)
    node.restart()
    assert not campaigns(node)


def test_newcomer_that_is_held_back_still_votes():
    node = copying("ab").nodes["a"]
    assert not campaigns(node)
    node.core.step(VoteRequest(6, "d", "a", 9, 5))
    [response] = node.collect()
    assert response.granted


def test_newcomer_without_a_record_of_its_leader_does_not_elect_itself():
    node = copying("a").nodes["a"]
    node.hard_state = HardState(6, None, newcomer=True)  # as 0.10.0 can leave it
    node.restart()
    assert not campaigns(node)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_time")
async def test_nodes_that_the_first_leader_adds_again_elect_nobody_where_they_were_voters():
    async with memory_cluster([A], config=ONE_BY_ONE) as cluster:
        leader = cluster.nodes[A]
        for node in (B, C):
            await add(cluster, node)
        index = await write(cluster, "three voters")
        for node in (B, C):
            await leader.remove_node(node)
        await write(cluster, "one voter")
        async with anyio.create_task_group() as tasks:
            await anyio.sleep(LONG)
            tasks.start_soon(copy_until, cluster, [B, C], index)
            await anyio.sleep(1)
            for node in (B, C):
                await leader.add_node(node, node.key, learner=True)
        await cluster.stop(A)
        await assert_nobody_leads(cluster, [B, C])
