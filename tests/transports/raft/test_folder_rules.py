"""The rules that protect a Raft log: its owner, its founding, its state machine, and older copies of it."""

import json
from contextlib import closing
from copy import deepcopy
from dataclasses import replace

import anyio
import pytest

from orbit_net.errors import ConfigurationError, StateMachineFailed
from orbit_net.raft import DurableStorage, Entry, HardState, HeartBeat, Membership, Snapshot, UserCommand
from support.raft_in_memory import CONFIG, A, B, BasicCallTransport, C, D, Disk, eventually, memory_cluster, warnings_of

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

COMPACTING = replace(CONFIG, snapshot_threshold=2)


class OwnStorage:
    """A storage that Raft takes for durable. It uses no thread, during which virtual time would pass."""

    def __init__(self):
        self._disk = Disk()

    def __getattr__(self, name):
        return getattr(self._disk, name)


async def start_and_stop(cluster, node, members, folder):
    try:
        await cluster.start(node, members, storage=DurableStorage(folder))
    finally:
        await cluster.stop(node)


def write_unmarked_log(folder):
    """Write the log of a, b and c as 0.12.0 does, without an owner."""
    storage = DurableStorage(folder)
    storage.load()
    members = Membership.of(map(str, (A, B, C)))
    storage.persist(HardState(1), Snapshot(membership=members), [Entry(1, 1, membership=members)])
    storage.close()


# --- the owner -----------------------------------------------------------------------------------


@pytest.mark.slow
async def test_log_of_another_member_is_refused_and_left_to_its_owner(tmp_path):
    write_unmarked_log(tmp_path)
    async with memory_cluster([]) as cluster:
        await start_and_stop(cluster, D, [], tmp_path)  # no member, so it does not become the owner
        await start_and_stop(cluster, C, [], tmp_path)
        with pytest.raises(ExceptionGroup) as raised:
            await start_and_stop(cluster, B, [], tmp_path)
        assert raised.group_contains(ConfigurationError, match=r"belongs to the node .default:c.*\.owner\.json")
        await start_and_stop(cluster, C, [], tmp_path)


async def test_format_1_of_the_owner_file_is_written(tmp_path):
    async with memory_cluster([]) as cluster:
        await start_and_stop(cluster, A, [A, B], tmp_path)
    with closing(DurableStorage(tmp_path)) as storage:
        expected = {"format": 1, "node": "default:a", "log": f"{storage.load().log_id:x}"}
    assert json.loads((tmp_path / ".owner.json").read_bytes()) == expected


async def test_wrong_name_and_list_at_the_first_start_do_no_harm(tmp_path):
    async with memory_cluster([]) as cluster:
        await start_and_stop(cluster, D, [A, D], tmp_path)
        raft = await cluster.start(B, [A, B], storage=DurableStorage(tmp_path))
        assert raft.get_cluster_nodes() == [A, B]


@pytest.mark.slow
async def test_folder_without_its_visible_files_has_no_owner(tmp_path):
    write_unmarked_log(tmp_path)
    async with memory_cluster([]) as cluster:
        await start_and_stop(cluster, C, [], tmp_path)
        for path in tmp_path.glob("[!.]*"):
            path.unlink()
        raft = await cluster.start(B, [], storage=DurableStorage(tmp_path))
        assert raft.status().last_index == 0


# --- the founding --------------------------------------------------------------------------------


@pytest.mark.slow
async def test_emptied_majority_waits_for_the_voter_that_has_the_log(caplog):
    async with memory_cluster() as cluster:
        await (await cluster.leader()).propose(UserCommand("paid"))
        await anyio.sleep(1)
        await cluster.stop(A, B, C)
        for node in (A, B):
            del cluster.disks[node]
            await cluster.start(node)
        await anyio.sleep(60)
        assert [raft.get_leader() for raft in cluster.nodes.values()] == [None, None]
        assert any("waiting for default:c" in text for text in warnings_of(caplog))
        await cluster.start(C)
        await eventually(lambda: all(machine.items == ["paid"] for machine in cluster.machines.values()))


@pytest.mark.parametrize("corrected", [[], [A, B]], ids=["no list", "longer list"])
async def test_durable_founder_that_lists_only_itself_grows_only_after_a_restart(corrected):
    storage = OwnStorage()
    async with memory_cluster([]) as cluster:
        await cluster.start(A, [A], storage=storage)
        with pytest.raises(ConfigurationError, match="would found a second group"):
            await (await cluster.leader()).add_node(B, "b:1", learner=True)
        await cluster.stop(A)
        await cluster.start(A, corrected, storage=storage)
        leader = await cluster.leader()
        await leader.add_node(B, "b:1", learner=True)
        assert leader.status().membership.learners == {str(B)}


# --- the state machine ---------------------------------------------------------------------------


async def test_node_for_elections_proposes_only_rafts_own_commands():
    async with memory_cluster([]) as cluster:
        await cluster.start(A, [A], state_machine=None, storage=None)
        leader = await cluster.leader()
        with pytest.raises(ConfigurationError, match="no state machine"):
            await leader.propose(UserCommand(1))
        assert (await leader.propose(HeartBeat())).index == 2


@pytest.mark.parametrize(("config", "cause"), [(CONFIG, "UserCommand"), (COMPACTING, "snapshot with data")])
async def test_member_without_a_state_machine_stops_at_the_data_of_the_others(config, cause):
    async with memory_cluster(config=config) as cluster:
        await cluster.stop(C)
        leader = await cluster.leader()
        for number in range(20):
            await leader.propose(UserCommand(number))
        await anyio.sleep(1)
        raft = await cluster.start(C, state_machine=None)
        with pytest.raises(StateMachineFailed, match=f"no state machine.*{cause}"), anyio.fail_after(60):
            await raft.wait_stopped()


# --- an older copy -------------------------------------------------------------------------------


@pytest.mark.parametrize("config", [CONFIG, COMPACTING], ids=["log", "snapshot"])
async def test_follower_on_an_older_copy_of_its_log_catches_up_under_the_same_leader(config):
    async with memory_cluster(config=config) as cluster:
        leader, follower = await cluster.leader(), cluster.followers()[0]
        term, copy = leader.get_current_term(), deepcopy(cluster.disks[follower])
        for number in range(20):
            await leader.propose(UserCommand(number))
        await eventually(lambda: len(cluster.machines[follower].items) == 20)
        await cluster.stop(follower)
        await cluster.start(follower, storage=copy)
        await eventually(lambda: cluster.machines[follower].items == list(range(20)), 5)
        assert leader.get_current_term() == term


@pytest.mark.parametrize("is_leader_new", [False, True], ids=["same leader", "new leader"])
async def test_follower_catches_up_on_its_own_log_after_a_start_without_it(is_leader_new):
    async with memory_cluster() as cluster:
        leader, (follower, other) = await cluster.leader(), cluster.followers()
        await leader.propose(UserCommand(1))
        await anyio.sleep(1)
        await cluster.stop(follower)
        await cluster.start(follower, storage=Disk())
        await eventually(lambda: cluster.machines[follower].items == [1] and not leader.catching_up, 5)
        if is_leader_new:
            await leader.transfer_leadership(other)
            await eventually(cluster.nodes[other].is_leader, 5)
            leader = cluster.nodes[other]
        await leader.propose(UserCommand(2))
        await anyio.sleep(1)
        term = leader.get_current_term()
        await cluster.stop(follower)
        await cluster.start(follower)
        await eventually(lambda: cluster.machines[follower].items == [1, 2], 5)
        assert leader.get_current_term() == term


async def test_follower_that_lost_its_log_behind_basic_messages_does_not_count_until_it_is_admitted():
    async with memory_cluster(transport=BasicCallTransport) as cluster:
        leader, (emptied, _) = await cluster.leader(), cluster.followers()
        await leader.propose(UserCommand(1))
        await anyio.sleep(1)
        await cluster.stop(emptied)
        cluster.drops = lambda message: message.target == str(emptied) and bool(getattr(message, "entries", ()))
        await cluster.start(emptied, storage=Disk())
        await eventually(lambda: leader.catching_up == {str(emptied)}, 5)
        cluster.drops = lambda message: False
        await eventually(lambda: cluster.machines[emptied].items == [1] and not leader.catching_up)
