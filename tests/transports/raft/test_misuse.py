"""Raft does not acknowledge what a user's code has not done, and names the member that it cannot reach."""

import anyio
import pytest

from orbit_net.errors import ConfigurationError, EncodeError, OutcomeUnknown, RaftError, StorageError
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConfig, RaftConsensus, StateMachine, UserCommand

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

NODE, PEER = NodeId("alder"), NodeId("birch")
CONFIG = RaftConfig(tick=0.05, heartbeat_interval=0.1, election_timeout=(0.2, 0.4), snapshot_threshold=2)


async def apply():
    """Stands for the method that a wrapper hides."""


async def later():
    return None


class Ledger(StateMachine):
    """Returns a coroutine for the command "defer", and an awaitable of another kind for "task"."""

    def __init__(self):
        self.entries = []

    def apply(self, index, command):
        if command == UserCommand("defer"):
            return apply()
        if command == UserCommand("follow up"):
            return later()
        self.entries.append(command)
        return Task() if command == UserCommand("task") else None

    def snapshot(self):
        return b"state"

    def restore(self, data):
        self.entries = []


class Task:
    def __await__(self):
        return later().__await__()


class WithoutRestore(StateMachine):
    def apply(self, index, command): ...

    def snapshot(self): ...


class DeferringRestore(Ledger):
    def restore(self, data):
        return later()


class AsyncRestore(Ledger):
    async def restore(self, data):
        pass


class Reopenable(MemoryStorage):
    def close(self):
        pass


async def lead(consensus):
    await consensus.start(GrpcRaftTransport(NODE, {}))
    await consensus.wait_leader()


async def test_apply_that_returns_a_coroutine_fails_its_proposal_and_the_log_can_be_replayed(caplog):
    storage = Reopenable()
    async with RaftConsensus(NODE, [NODE], state_machine=Ledger(), storage=storage) as consensus:
        await lead(consensus)
        with pytest.raises(RaftError, match=r"was not applied: apply\(\) returned a coroutine"):
            await consensus.propose(UserCommand("defer"))
        assert isinstance((await consensus.propose(UserCommand("task"))).result, Task)
    assert "was not applied" in caplog.text
    ledger = Ledger()
    async with RaftConsensus(NODE, [NODE], state_machine=ledger, storage=storage) as consensus:
        await lead(consensus)
        await consensus.read_index()
    assert ledger.entries == [UserCommand("task")]


class Asynchronous(Ledger):
    async def apply(self, index, command): ...


class Generating(Ledger):
    def apply(self, index, command):
        yield


class Misspelt(StateMachine):
    def aply(self, index, command): ...


class WithoutIndex(Ledger):
    def apply(self, command): ...


@pytest.mark.parametrize(
    ("machine", "reason"),
    [
        (Asynchronous(), "Asynchronous.apply is 'async def'"),
        (Generating(), "is a generator function"),
        (Misspelt(), r"lacks apply\(index, command\)"),
        (WithoutIndex(), "has the wrong parameters"),
        (WithoutRestore(), r"lacks restore\(data\)"),
        (AsyncRestore(), "AsyncRestore.restore is 'async def'"),
        (Ledger, "pass an instance"),
        ("folder", "str, which lacks"),
    ],
)
async def test_unusable_state_machine_is_refused_by_the_constructor(machine, reason):
    with pytest.raises(ConfigurationError, match=reason):
        RaftConsensus(NODE, [NODE], state_machine=machine, storage=MemoryStorage())


@pytest.mark.parametrize("value", ["HeartBeat", {"ElectLeader": {"key": "a"}}, {"NodeJoin": 1}, {"NodeLeave": None}])
async def test_user_command_in_the_form_of_a_raft_command_is_refused(value):
    ledger = Ledger()
    async with RaftConsensus(NODE, [NODE], state_machine=ledger, storage=MemoryStorage()) as consensus:
        await lead(consensus)
        with pytest.raises(EncodeError, match="Raft's own commands"):
            await consensus.propose(UserCommand(value))
        await consensus.propose(UserCommand({"text": value}))
    assert ledger.entries == [UserCommand({"text": value})]


async def test_transport_of_another_node_is_reported(caplog):
    async with RaftConsensus(NODE, [NODE]) as consensus:
        await consensus.start(GrpcRaftTransport(PEER, {}))
    assert "the Raft transport of default:alder was created for default:birch" in caplog.text


async def test_other_coroutine_is_a_result_for_the_proposer():
    async with RaftConsensus(NODE, [NODE], state_machine=Ledger(), storage=MemoryStorage()) as consensus:
        await lead(consensus)
        applied = await consensus.propose(UserCommand("follow up"))
        assert await applied.result is None


async def test_node_does_not_start_on_a_snapshot_that_restore_has_not_loaded():
    storage = Reopenable()
    async with RaftConsensus(NODE, [NODE], CONFIG, state_machine=DeferringRestore(), storage=storage) as consensus:
        await lead(consensus)
        for number in range(3):
            await consensus.propose(UserCommand(number))
        await anyio.sleep(1)
    assert storage.snapshot.index
    async with RaftConsensus(NODE, [NODE], CONFIG, state_machine=DeferringRestore(), storage=storage) as consensus:
        with pytest.raises(TypeError, match="restore"):
            await lead(consensus)


async def test_persist_that_returns_a_coroutine_stops_the_node():
    class Deferring(MemoryStorage):
        defers = False

        def persist(self, *arguments):
            return later() if self.defers else super().persist(*arguments)

    storage = Deferring()
    async with RaftConsensus(NODE, [NODE], CONFIG, state_machine=Ledger(), storage=storage) as consensus:
        await lead(consensus)
        storage.defers = True
        with pytest.raises((OutcomeUnknown, StorageError)):
            await consensus.propose(UserCommand(1))
        with pytest.raises(StorageError) as raised:
            await consensus.wait_stopped()
    assert "persist() returned a coroutine" in str(raised.value.__cause__)


async def test_voter_without_an_address_is_named_but_not_while_the_address_may_still_come(caplog):
    async with RaftConsensus(NODE, [NODE, PEER], CONFIG) as consensus:
        await consensus.start(GrpcRaftTransport(NODE, {"birch": "unix:/never/opened"}))
        with pytest.raises(OutcomeUnknown, match="no address for default:birch"):
            await consensus.wait_leader(1)
        assert not caplog.records
        await anyio.sleep(3)
    [warning] = [text for text in caplog.messages if "no address" in text]
    assert "'default:birch'" in warning
    assert "it has addresses for 'birch'" in warning


async def test_transport_is_checked_against_the_call_of_run_that_is_made(caplog):
    class Documented(GrpcRaftTransport):
        async def run(self, receiver, *, task_status):
            await super().run(receiver, task_status=task_status)

    class WithoutStatus(GrpcRaftTransport):
        async def run(self, receiver): ...

    async with RaftConsensus(NODE, [NODE]) as consensus:
        await consensus.start(Documented(NODE, {}))
    assert not caplog.records
    async with RaftConsensus(NODE, [NODE]) as consensus:
        with pytest.raises(TypeError, match="task_status"):
            await consensus.start(WithoutStatus(NODE, {}))
    assert "run(receiver, task_status=...)" in caplog.text
