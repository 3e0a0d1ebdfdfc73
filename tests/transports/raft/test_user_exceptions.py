"""Exceptions of state machines, event handlers, storage and transports, and calls on a stopped node."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._transports.raft.service import RaftService
from orbit_net._transports.raft.storage.encoding import encode_membership
from orbit_net.errors import (
    ConfigurationError,
    InternalError,
    InvocationFailed,
    NotLeader,
    OutcomeUnknown,
    ProposalDropped,
    RaftError,
    RpcError,
    StorageError,
)
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import SnapshotChunkProto, VoteRequestProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.raft import (
    HeartBeat,
    InstallSnapshot,
    Membership,
    MemoryStorage,
    NodeJoin,
    RaftConfig,
    RaftConsensus,
    RaftEventHandler,
    Snapshot,
    TimeoutNow,
    UserCommand,
)
from orbit_net.testing import ChannelFor
from support.raftmembers import stand
from support.settle import until
from support.timeouts import HANG
from support.user_errors import CONTAINED, PROGRAM, Unprintable, ending, logged

pytestmark = [pytest.mark.anyio, pytest.mark.once]

CONFIG = RaftConfig(election_timeout=(4.0, 8.0), heartbeat_interval=0.1, proposal_timeout=40.0, snapshot_threshold=10)
EXCEPTIONS = {"exception": RuntimeError, "refusal": InvocationFailed, "speechless": Unprintable}


class Machine:
    """Ends in the method ``where`` at the command ``bad``."""

    def __init__(self):
        self.where, self.raised, self.given, self.applied, self.ended = "", None, None, [], 0

    def end(self, where):
        """Come to an end, if this is where."""
        if where == self.where:
            self.ended += 1
            if self.raised is not None:
                raise self.raised
        return self.given

    def apply(self, index, command):
        if isinstance(command, UserCommand):
            self.applied.append(command.value)
            if command.value == "bad":
                self.end("apply")
        return len(self.applied)

    def snapshot(self):
        given = self.end("snapshot")
        return b"state" if given is None else given

    def restore(self, data):
        self.end("restore")


class Transport:
    """Reaches nobody, and ends in the method ``where``."""

    def __init__(self, where="", raised=None):
        self.where, self.raised, self.ended, self.begun = where, raised, 0, anyio.Event()

    def end(self, where):
        """Come to an end, if this is where."""
        if where == self.where:
            self.ended += 1
            raise self.raised

    async def run(self, receiver, *, task_status):
        task_status.started()
        await self.begun.wait()
        self.end("run")
        await anyio.sleep_forever()

    def send(self, message):
        self.end("send")

    def update_node_address(self, node_id, address):
        self.end("update_node_address")


class Storage(MemoryStorage):
    """Ends when something is persisted while ``raised`` is set; in a thread if it is ``blocking``."""

    raised = None

    def __init__(self, blocking):
        super().__init__()
        self.blocking = blocking

    def persist(self, hard_state, snapshot, entries):
        if self.raised is not None:
            raise self.raised
        super().persist(hard_state, snapshot, entries)


@asynccontextmanager
async def alone(machine=None, *, transport=None, storage=None, handlers=(), nodes="a"):
    """Give a node that leads a cluster of itself, or knows of others that are silent."""
    consensus = RaftConsensus(
        NodeId("a"),
        [NodeId(name) for name in nodes],
        CONFIG,
        state_machine=machine or Machine(),
        storage=storage or MemoryStorage(),
        handlers=handlers,
    )
    async with consensus:
        await consensus.start(transport or Transport())
        stand(consensus)
        if nodes == "a":
            await until(consensus.is_leader)
        yield consensus


def bad(value="bad"):
    """A command."""
    return UserCommand(value)


@pytest.mark.parametrize("name", CONTAINED)
async def test_exception_in_apply_fails_only_that_proposal(name, caplog):
    machine = Machine()
    machine.where, machine.raised = "apply", await ending(name)
    async with alone(machine) as consensus:
        await consensus.propose(bad("good"))
        with logged(caplog, 0 if name in EXCEPTIONS else 1):
            with pytest.raises(EXCEPTIONS.get(name, RaftError)) as caught:
                await consensus.propose(bad())
        if name in EXCEPTIONS:
            assert caught.value is machine.raised
        else:
            assert type(caught.value) is RaftError
            assert type(machine.raised).__name__ in str(caught.value)
        assert (await consensus.propose(bad("after"))).result == 3
        assert await consensus.read_index() == consensus.status().applied
    assert machine.applied == ["good", "bad", "after"]


@pytest.mark.parametrize("name", [*CONTAINED, "wrong type"])
async def test_failed_snapshot_is_logged_and_retried_while_proposals_continue(name, caplog):
    machine = Machine()
    if name != "wrong type":
        machine.raised = await ending(name)
    async with alone(machine) as consensus:
        machine.where, machine.given = "snapshot", "text"
        with logged(caplog, 2):
            while machine.ended < 2:
                await consensus.propose(bad("good"))
        assert consensus.status().applied >= 20
        machine.where, machine.given = "", None
        with logged(caplog, 0):
            while not consensus._node.driver.core.log.snapshot.index:
                await consensus.propose(bad("good"))


@pytest.mark.parametrize("name", CONTAINED)
async def test_failed_snapshot_restore_stops_the_node(name, caplog):
    machine = Machine()
    machine.where, machine.raised = "restore", await ending(name)
    errors = []

    async def wait(method, *args):
        try:
            await method(*args)
        except Exception as error:  # noqa: BLE001 - it is looked at below
            errors.append(error)

    async with alone(machine, nodes="abc") as consensus, anyio.create_task_group() as tasks:
        tasks.start_soon(wait, consensus.wait_stopped)
        tasks.start_soon(wait, consensus.wait_leader)
        await until(lambda: consensus._node._conditions.waiting)
        with logged(caplog, 1):
            snapshot = Snapshot(5, 9, Membership.of(["default:a", "default:b", "default:c"]), (b"state",))
            consensus.receive(InstallSnapshot(9, "default:b", "default:a", snapshot=snapshot))
            await until(lambda: len(errors) == 2)
        for error in errors:
            assert isinstance(error, RaftError)
            assert "restore" in str(error)
        with pytest.raises(RaftError, match="has stopped: the state machine cannot restore the snapshot at 5"):
            await consensus.propose(bad())
    assert machine.ended == 1


@pytest.mark.parametrize("name", ["exception", "exception of ours", "refusal"])
async def test_state_machine_failure_details_are_not_sent_to_peers(name, caplog):
    machine = Machine()
    machine.where, machine.raised = "restore", await ending(name)
    members = encode_membership(Membership.of(["default:a", "default:b", "default:c"]))
    chunk = SnapshotChunkProto(term=9, leader_id="default:b", last_index=5, last_term=9, membership=members, data=b"x")
    async with alone(machine, nodes="abc") as consensus, ChannelFor([RaftService(consensus)]) as channel:
        stub = RaftConsensusStub(channel)
        with logged(caplog, 1):
            await stub.install_snapshot([chunk])  # answered as soon as the disk has it
            with pytest.raises(RaftError):
                await consensus.wait_stopped()
        assert str(machine.raised) in caplog.text
        with pytest.raises(RpcError) as caught:
            await stub.request_vote(VoteRequestProto(term=10, candidate_id="default:b"))
    assert str(caught.value) == "UNAVAILABLE: Raft node default:a is not running"


@pytest.mark.parametrize("name", [*CONTAINED, "no coroutine"])
async def test_failing_raft_event_handler_is_logged_and_other_handlers_still_run(name, caplog):
    error = None if name == "no coroutine" else await ending(name)
    heard = []

    class Wild(RaftEventHandler):
        async def on_leader_elected(self, leader, term):
            raise error

    class Plain(RaftEventHandler):
        def on_leader_elected(self, leader, term):
            return None

    class Good(RaftEventHandler):
        async def on_leader_elected(self, leader, term):
            heard.append(leader)

    with logged(caplog, 1):
        async with alone(handlers=[Plain() if error is None else Wild(), Good()]) as consensus:
            await until(lambda: heard)
            await consensus.propose(bad("good"))


@pytest.mark.parametrize("name", CONTAINED)
@pytest.mark.parametrize("blocking", [False, True])
async def test_any_storage_exception_stops_the_raft_node_with_storage_error(blocking, name, caplog):
    storage = Storage(blocking)
    async with alone(storage=storage) as consensus:
        storage.raised = await ending(name)
        with logged(caplog, 1):
            with pytest.raises(StorageError):
                await consensus.propose(bad())
            with pytest.raises(StorageError):
                await consensus.wait_stopped()
        with pytest.raises(RaftError, match="has stopped"):
            await consensus.propose(bad())


@pytest.mark.parametrize("name", CONTAINED)
@pytest.mark.parametrize("where", ["send", "update_node_address"])
async def test_raft_node_keeps_committing_when_its_transport_raises(where, name, caplog):
    transport = Transport(where, await ending(name))
    async with alone(transport=transport) as consensus:
        change = consensus.add_node(NodeId("b"), "b:1", learner=True, timeout=40)
        with logged(caplog, 1) if where == "update_node_address" else anyio.CancelScope():
            await change
            await consensus.propose(bad("good"))
        await until(lambda: transport.ended)


@pytest.mark.parametrize("error", PROGRAM)
@pytest.mark.parametrize("where", ["apply", "snapshot", "restore", "handler", "persist", "write", "send", "run"])
async def test_exit_exception_in_a_raft_callback_propagates_after_storage_closes(where, error):
    raised, machine, ends = error(), Machine(), []
    machine.raised = raised
    transport, storage = Transport(where, raised), Storage(where == "write")
    closed = []
    storage.close = lambda: closed.append(True)

    class Handler(RaftEventHandler):
        async def on_term_changed(self, term):
            if where == "handler" and term > 5:
                raise raised

    async def propose(consensus):
        try:
            await consensus.propose(bad())
        except RaftError as failure:
            ends.append(failure)

    async with anyio.create_task_group() as tasks:
        with pytest.raises(error) as caught:
            async with alone(machine, transport=transport, storage=storage, handlers=[Handler()]) as consensus:
                machine.where = where
                if where in ("persist", "write"):
                    storage.raised = raised
                if where == "restore" or where == "handler":
                    snapshot = Snapshot(50, 9, Membership.of(["default:a", "default:b", "default:c"]), (b"state",))
                    consensus.receive(InstallSnapshot(9, "default:b", "default:a", snapshot=snapshot))
                elif where == "run":
                    transport.begun.set()
                elif where == "send":
                    await consensus.add_node(NodeId("b"), "b:1", learner=True)
                else:
                    for _ in range(12):
                        tasks.start_soon(propose, consensus)
                await anyio.sleep_forever()
        assert caught.value is raised
        assert closed
    assert all(isinstance(end, (OutcomeUnknown, ProposalDropped)) or "stopped" in str(end) for end in ends)
    with pytest.raises(RaftError, match="stopped"):
        await consensus.propose(bad())


CALLS = {
    "propose": lambda consensus: consensus.propose(UserCommand("x")),
    "propose a join": lambda consensus: consensus.propose(NodeJoin(NodeId("b"), "b:1")),
    "propose a heartbeat": lambda consensus: consensus.propose(HeartBeat()),
    "read_index": lambda consensus: consensus.read_index(),
    "add_node": lambda consensus: consensus.add_node(NodeId("b"), "b:1"),
    "remove_node": lambda consensus: consensus.remove_node(NodeId("a")),
    "transfer_leadership": lambda consensus: consensus.transfer_leadership(NodeId("b")),
    "wait_leader": lambda consensus: consensus.wait_leader(),
}


@pytest.mark.parametrize("state", ["new", "entered", "left unstarted", "left", "failed"])
@pytest.mark.parametrize("name", CALLS)
async def test_calls_on_an_unstarted_or_stopped_raft_node_fail_immediately(name, state):
    storage = Storage(blocking=False)
    consensus = RaftConsensus(NodeId("a"), [NodeId("a")], CONFIG, state_machine=Machine(), storage=storage)
    kind = RaftError if state in ("left", "failed") else ConfigurationError

    async def ask():
        with anyio.fail_after(HANG), pytest.raises(kind, match="stopped" if kind is RaftError else "start"):
            await CALLS[name](consensus)
        if state in ("new", "entered", "left unstarted"):
            with anyio.fail_after(HANG), pytest.raises(ConfigurationError):
                await consensus.wait_stopped()
            for ask in (consensus.get_current_term, consensus.get_cluster_nodes, consensus.status):
                with pytest.raises(ConfigurationError):
                    ask()
        assert not consensus.is_leader()
        assert consensus.get_leader() is None

    if state == "new":
        return await ask()
    async with consensus:
        if state == "entered":
            return await ask()
        if state != "left unstarted":
            await consensus.start(Transport())
            stand(consensus)
            await until(consensus.is_leader)
        if state == "failed":
            storage.raised = StorageError("the disk is gone")
            with pytest.raises(StorageError):
                await consensus.propose(bad())
            with pytest.raises(StorageError):
                await consensus.wait_stopped()
            return await ask()
    await ask()
    if state == "left":
        assert (await consensus.wait_stopped(), consensus.get_cluster_nodes()) == (None, [NodeId("a")])
    with pytest.raises(ConfigurationError):
        await consensus.start(Transport())
    return None


@pytest.mark.parametrize("name", [*CALLS, "wait_stopped"])
async def test_closing_a_raft_node_wakes_every_waiting_caller(name):
    ends = []

    async def ask(consensus):
        try:
            await (consensus.wait_stopped() if name == "wait_stopped" else CALLS[name](consensus))
        except RaftError as error:
            ends.append(error)
        else:
            ends.append(None)

    async with anyio.create_task_group() as tasks:
        async with alone(nodes="abc") as consensus:
            consensus.receive(TimeoutNow(consensus.get_current_term(), "default:a", "default:a"))
            with anyio.CancelScope():
                tasks.start_soon(ask, consensus)
                await anyio.lowlevel.checkpoint()
        with anyio.fail_after(HANG):
            await until(lambda: ends)
    assert (ends[0] is None) == (name == "wait_stopped")
    assert ends[0] is None or isinstance(ends[0], (RaftError, NotLeader))


@pytest.mark.parametrize("where", ["step", "tick", "ready", "advance", "compact", "addresses"])
@pytest.mark.parametrize("blocking", [False, True])
async def test_internal_error_stops_the_raft_node_but_not_the_process(where, blocking, monkeypatch, caplog):
    storage = Storage(blocking)

    def fail(*anything, **options):
        raise ZeroDivisionError("a defect")

    async with alone(storage=storage) as consensus:
        core = consensus._node.driver.core
        if where == "addresses":
            monkeypatch.setattr(consensus._node._router, "update_addresses", fail)
            consensus._node._notifications._seen = ()
        else:
            monkeypatch.setattr(core, where, fail)
        with logged(caplog, 1):
            with pytest.raises((InternalError, RaftError)):
                while True:  # until the next tick, for one of them
                    consensus.receive(TimeoutNow(0, "default:a", "default:a"))
                    await consensus.propose(bad("good"))
            with pytest.raises(InternalError, match="Raft failed with ZeroDivisionError") as caught:
                await consensus.wait_stopped()
        assert isinstance(caught.value.__cause__, ZeroDivisionError)


@pytest.mark.slow
async def test_reporting_a_raft_peer_unreachable_is_harmless_when_the_proposal_queue_is_full():
    async with alone(nodes="abc") as consensus:
        waiters = []
        with pytest.raises(ProposalDropped, match="4096"):
            while True:
                waiters.append(consensus._node.driver.propose(b"1"))
        consensus.unreachable("default:b")
        await until(lambda: all(waiter.done for waiter in waiters))
