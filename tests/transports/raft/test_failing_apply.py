"""A replica whose ``apply`` fails alone stops, and a command that raises on all replicas stops none."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._transports.raft.core.outcomes import Conflict
from orbit_net.errors import OutcomeUnknown, StateMachineFailed
from orbit_net.model import NodeId
from orbit_net.raft import DurableStorage, MemoryStorage, RaftConfig, RaftMember, UserCommand
from orbit_net.status import Status
from support.embedded_nodes import peers_named, secret
from support.raft_in_memory import Ledger, warnings_of
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow(all_loops=True)]


class Picky(Ledger):
    """Raises at the commands in ``rejected``."""

    rejected = (UserCommand("invalid"),)

    def apply(self, index, command):
        if command in self.rejected:
            raise KeyError("unknown command")
        super().apply(index, command)


@asynccontextmanager
async def group(*, snapshot_threshold=10_000, **options):
    """Yield three ready members, the leader first, and the state machine of each."""
    config = RaftConfig(
        forward=True, election_timeout=(1.0, 2.0), proposal_timeout=HANG, snapshot_threshold=snapshot_threshold
    )
    addresses = {NodeId(name): address for name, address in peers_named("a", "b", "c").items()}
    machines = {}
    async with AsyncExitStack() as stack:
        for node, address in addresses.items():
            machine = Picky()
            member = RaftMember(
                node, addresses, state_machine=machine, storage=MemoryStorage(), config=config, **options
            )
            machines[await stack.enter_async_context(member)] = machine
            await (await stack.enter_async_context(member.server())).listen(address)
        for member in machines:
            await member.wait_ready()
        yield sorted(machines, key=lambda member: not member.raft.is_leader()), machines


@pytest.mark.parametrize("is_secured", [False, True])
async def test_followers_that_fail_alone_stop_before_the_command(is_secured):
    async with group(security=secret() if is_secured else None) as ([leader, *followers], machines):
        for follower in followers:  # a majority does not outvote an acknowledged command
            machines[follower].rejected = [UserCommand("new")]
        applied = await leader.raft.propose(UserCommand("new"))
        for follower in followers:
            with pytest.raises(StateMachineFailed, match=f"KeyError at Raft entry {applied.index} ") as raised:
                await follower.wait_stopped()
            assert isinstance(raised.value.__cause__, KeyError)
            assert follower.raft.status().applied == applied.index - 1


async def test_replica_that_has_stopped_does_not_skip_the_command_after_all_have_restarted(tmp_path):
    config = RaftConfig(forward=True, election_timeout=(0.5, 1.0), proposal_timeout=HANG)
    addresses = {NodeId(name): address for name, address in peers_named("a", "b", "c").items()}

    async def start_all(stack, *, is_mended=False):
        members, faulty = [], Picky()
        faulty.rejected = [] if is_mended else [UserCommand("new")]
        for (node, address), machine in zip(addresses.items(), [Picky(), Picky(), faulty], strict=True):
            storage = DurableStorage(tmp_path / node.key)
            members.append(RaftMember(node, addresses, state_machine=machine, storage=storage, config=config))
            await stack.enter_async_context(members[-1])
            await (await stack.enter_async_context(members[-1].server())).listen(address)
        return members, faulty

    for is_first_run in (True, False):
        async with AsyncExitStack() as stack:
            members, _ = await start_all(stack)
            if is_first_run:
                for member in members:
                    await member.wait_ready()
                with suppress(OutcomeUnknown):  # the faulty one may be the leader
                    await members[0].raft.propose(UserCommand("new"))
            with anyio.fail_after(HANG), pytest.raises(StateMachineFailed, match="KeyError at Raft entry"):
                await members[2].wait_stopped()
    async with AsyncExitStack() as stack:
        members, machine = await start_all(stack, is_mended=True)
        await until(lambda: machine.items == ["new"], seconds=HANG)


async def test_replica_whose_witness_was_at_fault_goes_on_once_its_conflict_is_deleted(tmp_path):
    addresses = {NodeId("a"): peers_named("a")["a"]}

    def new_member():
        return RaftMember(NodeId("a"), addresses, state_machine=Picky(), storage=DurableStorage(tmp_path))

    async with new_member() as member:
        await member.wait_ready()
        with pytest.raises(KeyError):
            await member.raft.propose(UserCommand("invalid"))
        member.raft.storage._write_conflict(Conflict(member.raft.status().applied, "default:b"))
    async with new_member() as member:
        with anyio.fail_after(HANG), pytest.raises(StateMachineFailed, match=r"delete \.conflict\.json"):
            await member.wait_stopped()
    (tmp_path / ".conflict.json").unlink()
    async with new_member() as member:
        await member.wait_ready()
        assert (await member.raft.propose(UserCommand("valid"))).index > 0


async def test_replica_that_has_learnt_too_late_that_it_skipped_a_command_does_not_start(tmp_path):
    addresses = {NodeId("a"): peers_named("a")["a"]}

    def new_member():
        return RaftMember(NodeId("a"), addresses, state_machine=Picky(), storage=DurableStorage(tmp_path))

    async with new_member() as member:
        await member.wait_ready()
        member.raft.storage._write_conflict(Conflict(1, "default:b", was_skipped=True))
    with pytest.raises(StateMachineFailed, match="start it with an empty Raft log"):
        await new_member().open()


async def test_leader_that_fails_alone_reports_an_unknown_outcome():
    async with group() as ([leader, follower, _], machines):
        machines[leader].rejected = [UserCommand("new")]
        with pytest.raises(OutcomeUnknown, match="state machine has failed"):
            await leader.raft.propose(UserCommand("new"))
        await follower.raft.propose(UserCommand("next"))
        assert machines[follower].items == ["new", "next"]


async def test_commands_that_raise_everywhere_are_results_and_are_compacted(caplog):
    async def reject(member):
        while not all(each.raft.storage.snapshot.index for each in members):
            with pytest.raises(KeyError):
                await member.raft.propose(UserCommand("invalid"))

    async with group(snapshot_threshold=20) as (members, machines):
        async with anyio.create_task_group() as tasks:
            for member in members * 3:
                tasks.start_soon(reject, member)
        await members[1].raft.propose(UserCommand("valid"))
        await until(lambda: all(machine.items == ["valid"] for machine in machines.values()))
    assert not [text for text in warnings_of(caplog) if "KeyError" in text]


async def test_voters_that_refuse_the_query_leave_the_exception_a_result(monkeypatch, caplog):
    def as_in_orbit_rs(message, target):
        raise GRPCError(Status.UNIMPLEMENTED)

    monkeypatch.setattr("orbit_net._transports.raft.service.outcome_query_from_proto", as_in_orbit_rs)
    async with group() as (members, machines):
        term = members[0].raft.get_current_term()
        with pytest.raises(KeyError):
            await members[0].raft.propose(UserCommand("invalid"))
        await members[1].raft.propose(UserCommand("valid"))
        await until(lambda: all(machine.items == ["valid"] for machine in machines.values()))
        assert members[0].raft.get_current_term() == term
    assert "no other voter could confirm" in caplog.text
