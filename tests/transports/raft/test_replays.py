"""A command keeps its outcome through restarts and new code, and a node that joins gets the group's initial state."""

import shutil
from copy import deepcopy
from dataclasses import replace

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net.errors import StateMachineFailed, StorageCorrupted
from orbit_net.raft import DurableStorage, RaftConfig, UserCommand
from orbit_net.status import Status
from support.raft_in_memory import CONFIG, A, B, C, Disk, Ledger, QueryingTransport, eventually, memory_cluster
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

REAL_TIME = RaftConfig(tick=0.002, heartbeat_interval=0.01, election_timeout=(0.02, 0.03), proposal_timeout=HANG)
ERRORS = pytest.mark.parametrize(
    "error", [KeyError("fee"), GRPCError(Status.INVALID_ARGUMENT)], ids=["exception", "status"]
)


class Version(Ledger):
    """Raises ``error`` at the values in ``rejected``. It lists the value "wrong PIN", and then raises."""

    def __init__(self, *rejected, error=None, initial=()):
        self.items = list(initial)
        self.rejected = [UserCommand(value) for value in rejected]
        self.error = error or KeyError("fee")
        self.has_raised = False

    def apply(self, index, command):
        if command in self.rejected:
            self.has_raised = True
            raise self.error
        super().apply(index, command)
        if command == UserCommand("wrong PIN"):
            raise PermissionError
        return len(self.items)


async def start_alone(cluster, machine, **options):
    raft = await cluster.start(A, [A], state_machine=machine, **options)
    await raft.wait_leader()
    await raft.read_index()
    return raft


async def refused(raft, value, **options):
    with pytest.raises((KeyError, GRPCError, PermissionError)):
        await raft.propose(UserCommand(value), **options)


async def kill(cluster, *nodes):
    """Stop nodes, and discard what they write while they close."""
    disks = {node: deepcopy(cluster.disks[node]) for node in nodes}
    await cluster.stop(*nodes)
    cluster.disks.update(disks)


async def start_group(cluster, *rejected, **options):
    for node in (A, B, C):
        await cluster.start(node, state_machine=Version(*rejected, **options))
    await cluster.leader()
    await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))
    return await cluster.leader()


async def failure_of(raft):
    with anyio.fail_after(60), pytest.raises(StateMachineFailed) as raised:
        await raft.wait_stopped()
    return raised.value


@pytest.mark.usefixtures("virtual_time")
class TestOneNode:
    @ERRORS
    @pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
    async def test_new_code_that_raises_at_an_applied_command_stops_until_it_is_taken_back(self, is_killed, error):
        async with memory_cluster(()) as cluster:
            raft = await start_alone(cluster, Version())
            applied = await raft.propose(UserCommand("old"))
            if is_killed:
                await anyio.sleep(1)
                await kill(cluster, A)
            else:
                await cluster.stop(A)
            for _ in range(2):
                failure = await failure_of(await cluster.start(A, [A], state_machine=Version("old", error=error)))
                assert f"at Raft entry {applied.index}, which this node has applied before" in str(failure)
                assert failure.__cause__ is error
                await cluster.stop(A)
            await start_alone(cluster, Version())
            assert cluster.machines[A].items == ["old"]

    @pytest.mark.parametrize("threshold", [10_000, 4], ids=["initial state", "snapshot"])
    async def test_failed_commands_stay_unapplied_and_one_that_raises_after_a_change_repeats_it(self, threshold):
        async with memory_cluster((), config=replace(CONFIG, snapshot_threshold=threshold)) as cluster:
            raft = await start_alone(cluster, Version("locked", initial=["seed"]))
            for value in range(4):
                await raft.propose(UserCommand(value))
            await anyio.sleep(1)
            for value in ("wrong PIN", "locked", "locked"):
                await refused(raft, value)
            for _ in range(2):
                await kill(cluster, A)
                await start_alone(cluster, Version())
                assert cluster.machines[A].items == ["seed", 0, 1, 2, 3, "wrong PIN"]

    async def test_command_that_was_refused_with_a_status_stays_unapplied(self):
        async with memory_cluster(()) as cluster:
            await refused(await start_alone(cluster, Version("new", error=GRPCError(Status.UNIMPLEMENTED))), "new")
            await cluster.stop(A)
            await start_alone(cluster, Version())
            assert cluster.machines[A].items == []

    async def test_key_of_a_failed_command_stays_free_and_a_receipt_keeps_its_result(self):
        class Verbose(Version):
            def apply(self, index, command):
                return {"count": super().apply(index, command)}

        async with memory_cluster(()) as cluster:
            raft = await start_alone(cluster, Version("locked"))
            first = await raft.propose(UserCommand("paid"), idempotency_key="paid")
            await refused(raft, "locked", idempotency_key="locked")
            await cluster.stop(A)
            raft = await start_alone(cluster, Verbose())
            assert await raft.propose(UserCommand("paid"), idempotency_key="paid") == first
            assert (await raft.propose(UserCommand("locked"), idempotency_key="locked")).result == {"count": 2}

    async def test_state_machine_that_skips_replayed_commands_starts(self):
        class Indexed(Version):
            index = 0

            def apply(self, index, command):
                if index > self.index:
                    self.index = index
                    super().apply(index, command)

            def restore(self, data):
                """Keep the state, which is ahead of every snapshot."""

        machine = Indexed("invalid")
        async with memory_cluster(()) as cluster:
            for value in range(3):
                raft = await start_alone(cluster, machine)
                await refused(raft, "invalid")
                await raft.propose(UserCommand(value))
                await cluster.stop(A)
        assert machine.items == [0, 1, 2]

    async def test_writes_share_one_record(self):
        class Counting(Disk):
            records = 0

            def _write_outcomes(self, record):
                self.records += 1

        async with memory_cluster(()) as cluster:
            raft = await start_alone(cluster, Version(), storage=(disk := Counting()))
            for value in range(50):
                await raft.propose(UserCommand(value))
            await anyio.sleep(10)
            assert 1 <= disk.records <= 3


@pytest.mark.usefixtures("virtual_time")
class TestGroup:
    @pytest.mark.slow
    async def test_all_nodes_that_restart_together_with_new_code_keep_the_outcomes(self):
        async with memory_cluster((), transport=QueryingTransport) as cluster:
            leader = await start_group(cluster, "new")
            await refused(leader, "new")
            await leader.propose(UserCommand("old"))
            await anyio.sleep(2)
            await kill(cluster, A, B, C)
            await (await start_group(cluster)).propose(UserCommand("last"))
            await eventually(lambda: all(each.items == ["old", "last"] for each in cluster.machines.values()))
            await cluster.stop(A, B, C)
            for node in (A, B, C):
                await cluster.start(node, state_machine=Version("old"))
            await eventually(lambda: any(machine.has_raised for machine in cluster.machines.values()))
            [first, *_] = [node for node, machine in cluster.machines.items() if machine.has_raised]
            assert "which this node has applied before" in str(await failure_of(cluster.nodes[first]))

    @ERRORS
    @pytest.mark.parametrize("loses_disk", [False, True], ids=["absent", "empty"])
    async def test_node_that_catches_up_with_new_code_leaves_out_a_command_that_has_raised(self, loses_disk, error):
        async with memory_cluster((), transport=QueryingTransport) as cluster:
            leader = await start_group(cluster, "new", error=error)
            [late, _] = cluster.followers()
            await cluster.stop(late)
            await refused(leader, "new")
            await leader.propose(UserCommand("old"))
            if loses_disk:
                del cluster.disks[late]
            await cluster.start(late, state_machine=Version())
            await eventually(lambda: "old" in cluster.machines[late].items)
            assert cluster.machines[late].items == ["old"]

    @pytest.mark.slow
    @ERRORS
    async def test_empty_node_whose_code_raises_at_an_old_command_stops_after_the_voters_restarted(self, error):
        async with memory_cluster((), transport=QueryingTransport) as cluster:
            applied = await (await start_group(cluster)).propose(UserCommand("old"))
            await anyio.sleep(1)
            await cluster.stop(A, B, C)
            del cluster.disks[C]
            await cluster.start(A, state_machine=Version())
            await cluster.start(B, state_machine=Version())
            failure = await failure_of(await cluster.start(C, state_machine=Version("old", error=error)))
            assert f"at Raft entry {applied.index} on this node, but not on" in str(failure)

    @pytest.mark.slow
    async def test_replay_that_a_snapshot_overtakes_shows_no_state_without_a_command_that_has_raised(self):
        states = []

        class Recording(Version):
            def apply(self, index, command):
                super().apply(index, command)
                states.append(list(self.items))

        config = replace(CONFIG, snapshot_threshold=10)
        async with memory_cluster((), config=config, transport=QueryingTransport) as cluster:
            leader = await start_group(cluster)
            [late, _] = cluster.followers()
            await refused(leader, "wrong PIN")
            after = await leader.propose(UserCommand("after"))
            await anyio.sleep(2)
            await cluster.stop(late)
            cluster.isolated = {late}
            driver = (await cluster.start(late, state_machine=Recording()))._node.driver
            driver._applier.pause()  # as slow as a replay that waits for the voters
            cluster.isolated = set()
            await eventually(lambda: driver.core.log.commit >= after.index)
            cluster.isolated = {late}
            for value in range(40):
                await leader.propose(UserCommand(value))
                await anyio.sleep(0.5)
            cluster.isolated = set()
            await eventually(lambda: driver.core.log.snapshot.index)
            driver._applier.resume()
            await eventually(lambda: 39 in cluster.machines[late].items)
            history = ["wrong PIN", "after", *range(40)]
            assert cluster.machines[late].items == history
            assert states == [history[: len(state)] for state in states]

    @pytest.mark.slow
    async def test_node_that_has_stopped_at_a_command_applies_it_at_the_next_start(self):
        async with memory_cluster((), transport=QueryingTransport) as cluster:
            leader = await start_group(cluster)
            [faulty, _] = cluster.followers()
            cluster.machines[faulty].rejected = [UserCommand("new")]
            await leader.propose(UserCommand("new"))
            await failure_of(cluster.nodes[faulty])
            await cluster.stop(faulty)
            await cluster.start(faulty, state_machine=Version())
            await eventually(lambda: cluster.machines[faulty].items)
            assert cluster.machines[faulty].items == ["new"]

    @pytest.mark.parametrize("members", [(A, B, C), (A, B)], ids=["majority", "leader needs the empty node"])
    async def test_replaced_node_gets_the_initial_state_of_the_group(self, members):
        async with memory_cluster(()) as cluster:
            for node in members:
                await cluster.start(node, members, state_machine=Version(initial=["stock of 100"]))
            await (await cluster.leader()).propose(UserCommand("sold"))
            await cluster.stop(*members)
            del cluster.disks[B]
            for node in members:
                await cluster.start(node, members, state_machine=Version(initial=["stock of 500"]))
            await eventually(lambda: "sold" in cluster.machines[B].items)
            assert cluster.machines[B].items == ["stock of 100", "sold"]


@pytest.mark.slow
async def test_folder_has_an_exception_before_its_proposer_gets_it(tmp_path):
    async with memory_cluster((), config=REAL_TIME) as cluster:
        raft = await start_alone(cluster, Version("locked"), storage=DurableStorage(tmp_path / "running"))
        await refused(raft, "locked")
        shutil.copytree(tmp_path / "running", tmp_path / "killed", ignore=shutil.ignore_patterns("lock"))
        await cluster.stop(A)
        await start_alone(cluster, Version(), storage=DurableStorage(tmp_path / "killed"))
        assert cluster.machines[A].items == []


async def test_damaged_record_of_outcomes_is_damage_of_the_log(tmp_path):
    async with memory_cluster((), config=REAL_TIME) as cluster:
        await start_alone(cluster, Version(), storage=DurableStorage(tmp_path))
    (tmp_path / ".outcomes.json").write_text("{")
    with pytest.raises(StorageCorrupted, match=r"\.outcomes\.json, which is damaged"):
        DurableStorage(tmp_path).load()
    for storage in (DurableStorage(tmp_path, replace_damaged=True), DurableStorage(tmp_path)):
        assert not storage.load().entries
        storage.close()
