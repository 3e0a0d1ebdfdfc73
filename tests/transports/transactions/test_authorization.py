"""Authorization of transaction messages by sender, and verification of coordinators."""

import time
from contextlib import suppress

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._transports.transactions.report import Report
from orbit_net._transports.transactions.serving.authorization import TransactionGate
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ClusterError, NodeNotFound, OrbitTimeout, RpcError, TransactionRefused, Unavailable
from orbit_net.model import AddressableReference, Int64Key, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions import TransactionMessageRequest
from orbit_net.status import Status
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    Commit,
    ParticipantRegistry,
    Prepare,
    QueryStatus,
    Read,
    StateKind,
    StatusResponse,
    TransactionId,
    TransactionMessageConverter,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    Vote,
)
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.once]

HERE, THERE, ELSEWHERE, GONE = (NodeId(name) for name in ("here", "there", "elsewhere", "gone"))
A = AddressableReference("Account", StringKey("a"))
NUMBER = AddressableReference("Account", Int64Key(3))
COMMITTED = TransactionState(StateKind.COMMITTED)


def listed(*nodes, **types):
    """Return a directory of some nodes; those with a type host it."""
    return StaticNodeResolver(
        NodeInfo(node, node.key, 1, NodeCapabilities((types[node.key],) if node.key in types else ())) for node in nodes
    )


class Coordinator:
    """That of this node, which knows one transaction."""

    serving = True

    def __init__(self, *known):
        self.known = known
        self.homes = {}

    async def get_transaction_state(self, transaction_id):
        return TransactionState(StateKind.PREPARING if transaction_id in self.known else StateKind.ABORTED)

    def report(self, transaction_id):
        names = {A: A, AddressableReference("Account", StringKey("3")): NUMBER}
        return Report(COMMITTED, names, 0, self.homes) if transaction_id in self.known else None


class Sender:
    """Asks coordinators, which answer with ``state``, or raise it."""

    def __init__(self, state=None):
        self.state = state
        self.asked = []

    async def send_message(self, target, message, *, node=None, timeout=None):
        self.asked.append((node, message))
        if isinstance(self.state, Exception):
            raise self.state
        return self.state and StatusResponse(message.transaction_id, self.state)


def prepare(identity):
    """Return a Prepare of one operation."""
    return Prepare(identity, (TransactionOperation("1", A, "x"),))


async def verdict(gate, sender, message, *, participants=None, coordinator=None):
    """Return the status with which a message is refused, and why; or None for one that is let in."""
    request = TransactionMessageRequest(
        sender_node_id=str(sender), message=TransactionMessageConverter.to_proto(message)
    )
    try:
        who, what = await gate.read(request, participants or ParticipantRegistry(), coordinator)
    except GRPCError as error:
        return error.status, error.message
    assert (who, what) == (sender, message)
    return None


def orders(identity):
    """Return a message of each kind that a coordinator alone may say."""
    return prepare(identity), Read(identity), Commit(identity), Abort(identity), StatusResponse(identity, COMMITTED)


async def test_only_a_transactions_coordinator_may_prepare_read_or_decide_it():
    identity = TransactionId.generate(THERE)
    for gate in (TransactionGate(HERE), TransactionGate(HERE, listed(THERE, ELSEWHERE))):
        for message in orders(identity):
            assert await verdict(gate, THERE, message) is None
            status, reason = await verdict(gate, ELSEWHERE, message)
            assert status is Status.PERMISSION_DENIED
            assert f"not coordinate {identity}" in reason
        assert await verdict(gate, ELSEWHERE, QueryStatus(identity)) is None
        assert gate.refused == 5


async def test_2pc_vote_is_accepted_only_from_the_node_that_hosts_the_actor():
    identity = TransactionId.generate(HERE)
    coordinator = Coordinator(identity)
    resolver = listed(THERE, ELSEWHERE, there="Account", elsewhere="Account")
    homes = {resolver.cached_owner(NUMBER), resolver.cached_owner(AddressableReference("Account", StringKey("3")))}
    assert homes == {THERE, ELSEWHERE}, "the test wants actors that differ in the kind of their keys alone"
    gate = TransactionGate(HERE, resolver)
    for reference, name in ((A, A), (NUMBER, AddressableReference("Account", StringKey("3")))):
        home = resolver.cached_owner(reference)
        other = THERE if home == ELSEWHERE else ELSEWHERE
        for message in (Vote(identity, name, TransactionVote.yes()), Acknowledge(identity, name)):
            assert await verdict(gate, home, message, coordinator=coordinator) is None
            _, reason = await verdict(gate, other, message, coordinator=coordinator)
            assert f"hosted on {home}" in reason
    nowhere = TransactionGate(HERE, listed(THERE, ELSEWHERE))
    for sender in (THERE, ELSEWHERE):
        assert await verdict(nowhere, sender, Acknowledge(identity, A), coordinator=coordinator) is None
    _, reason = await verdict(nowhere, GONE, Acknowledge(identity, A), coordinator=coordinator)
    assert "default:gone is not a member" in reason


async def test_2pc_coordinator_accepts_a_commit_ack_only_from_the_participant_node_that_voted():
    """Even if the directory has moved the actor since."""
    identity = TransactionId.generate(HERE)
    coordinator = Coordinator(identity)
    gate = TransactionGate(HERE, listed(THERE, ELSEWHERE, there="Account"))
    coordinator.homes[A] = ELSEWHERE
    assert await verdict(gate, ELSEWHERE, Acknowledge(identity, A), coordinator=coordinator) is None
    _, reason = await verdict(gate, THERE, Acknowledge(identity, A), coordinator=coordinator)
    assert "hosted on default:elsewhere" in reason


async def test_removed_coordinator_may_finish_transactions_but_not_start_them():
    class Knows(ParticipantRegistry):
        def knowing(self, transaction_id):
            yield from [object()] * (transaction_id == begun)

    begun, new = TransactionId.generate(GONE), TransactionId.generate(GONE)
    gate = TransactionGate(HERE, listed(THERE))
    for message in orders(new):
        _, reason = await verdict(gate, GONE, message, participants=Knows())
        assert "default:gone is not a member" in reason
    verdicts = [await verdict(gate, GONE, message, participants=Knows()) for message in orders(begun)]
    assert [each is None for each in verdicts] == [False, False, True, True, True]


async def test_directory_outage_admits_known_nodes_and_gives_others_unavailable():
    class Away:
        error = None

        async def resolve_node(self, node_id):
            if self.error is not None:
                raise self.error
            return "somewhere:1"

    directory, now = Away(), 0.0
    gate = TransactionGate(HERE, directory, clock=lambda: now)
    known = prepare(TransactionId.generate(ELSEWHERE))
    assert await verdict(gate, ELSEWHERE, known) is None
    directory.error, now = OrbitTimeout("etcd is away"), 100.0
    assert await verdict(gate, ELSEWHERE, known) is None
    message = prepare(TransactionId.generate(THERE))
    status, reason = await verdict(gate, THERE, message)
    assert (status, gate.refused) == (Status.UNAVAILABLE, 0)
    assert "default:there" in reason
    for directory.error in (NodeNotFound("nobody"), ClusterError("nobody")):
        assert (await verdict(gate, THERE, message))[0] is Status.PERMISSION_DENIED


@pytest.mark.slow(all_loops=True)
async def test_concurrent_lookups_of_unknown_2pc_senders_are_limited_to_256():
    class Slow:
        asked = 0

        async def resolve_node(self, node_id):
            self.asked += 1
            await anyio.sleep_forever()

    directory = Slow()
    gate = TransactionGate(HERE, directory)
    async with anyio.create_task_group() as tasks:
        for number in range(256):
            node = NodeId(f"n{number}")
            tasks.start_soon(verdict, gate, node, prepare(TransactionId.generate(node)))
        await until(lambda: directory.asked == 256)
        assert (await verdict(gate, THERE, prepare(TransactionId.generate(THERE))))[0] is Status.RESOURCE_EXHAUSTED
        tasks.cancel_scope.cancel()
    with suppress(TimeoutError), anyio.fail_after(0):
        await verdict(gate, THERE, prepare(TransactionId.generate(THERE)))
    assert directory.asked == 257


async def test_2pc_sender_membership_is_rechecked_after_a_minute():
    now, resolver = 0.0, listed(THERE)
    gate = TransactionGate(HERE, resolver, clock=lambda: now)
    message = prepare(TransactionId.generate(THERE))
    assert await verdict(gate, THERE, message) is None
    resolver.remove(THERE)
    now = 59.0
    assert await verdict(gate, THERE, message) is None
    now = 60.0
    assert (await verdict(gate, THERE, message))[0] is Status.PERMISSION_DENIED


@pytest.mark.slow
async def test_cache_of_verified_2pc_senders_is_limited_to_4096():
    class Open:
        async def resolve_node(self, node_id):
            return "somewhere:1"

    gate = TransactionGate(HERE, Open())
    for number in range(4_200):
        node = NodeId(f"n{number}")
        assert await verdict(gate, node, prepare(TransactionId.generate(node))) is None
    assert " 4096 known" in repr(gate._callers)


# --- whose transaction it is ---------------------------------------------------------------------


def ours(log=5):
    """Return the id of a transaction of a coordinator that has a log."""
    return TransactionId.generate(THERE, log_id=log, number=1)


UNKNOWN = TransactionState(StateKind.UNKNOWN)
ABORTED = TransactionState(StateKind.ABORTED)


@pytest.mark.parametrize(
    ("log", "answer", "status"),
    [
        (5, TransactionState(StateKind.PREPARING), None),
        (5, ABORTED, None),  # it has that log, and the Prepare is late
        (5, UNKNOWN, Status.PERMISSION_DENIED),
        (5, None, None),
        (5, TransactionRefused("participants are unknown"), None),
        (5, RpcError(Status.UNIMPLEMENTED, "no such service"), None),
        (5, Unavailable(Status.UNAVAILABLE, "nobody listens"), Status.UNAVAILABLE),
        (0, TransactionState(StateKind.PREPARING), None),
        (0, ABORTED, Status.PERMISSION_DENIED),
        (0, UNKNOWN, Status.PERMISSION_DENIED),
        (0, None, None),
        (0, Unavailable(Status.UNAVAILABLE, "nobody listens"), None),
    ],
)
async def test_2pc_participant_confirms_a_prepare_with_its_coordinator_and_caches_success(log, answer, status):
    """A coordinator without status queries is trusted, and so is an unreachable one without a log."""
    sender = Sender(answer)
    gate = TransactionGate(HERE, listed(THERE), sender=sender)
    for _ in range(3):
        refusal = await verdict(gate, THERE, prepare(ours(log)))
        assert (refusal and refusal[0]) is status
    assert len(sender.asked) == (1 if status is None else 3)
    assert sender.asked[0][0] == THERE
    await verdict(gate, THERE, Commit(ours(log)))
    assert len(sender.asked) == (1 if status is None else 3)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    ("log", "answer", "status", "queries"),
    [
        (0, None, None, 1),
        (5, TransactionState(StateKind.PREPARING), None, 1),
        (5, Unavailable(Status.UNAVAILABLE, "nobody listens"), Status.UNAVAILABLE, 1),
        (5, UNKNOWN, Status.PERMISSION_DENIED, 100),  # which says nothing about the other transactions
    ],
)
async def test_concurrent_2pc_prepares_share_one_query_to_verify_their_coordinator(log, answer, status, queries):
    class Delayed(Sender):
        async def send_message(self, *arguments, **options):
            await released.wait()
            return await super().send_message(*arguments, **options)

    async def send():
        refusal = await verdict(gate, THERE, prepare(ours(log)))
        outcomes.append(refusal and refusal[0])

    sender, released, outcomes = Delayed(answer), anyio.Event(), []
    gate = TransactionGate(HERE, listed(THERE), sender=sender)
    async with anyio.create_task_group() as tasks:
        for _ in range(100):
            tasks.start_soon(send)
        await anyio.wait_all_tasks_blocked()
        released.set()
    assert (outcomes, len(sender.asked)) == ([status] * 100, queries)


async def test_waiting_2pc_prepare_verifies_the_coordinator_itself_if_the_first_query_is_cancelled():
    class FirstHangs(Sender):
        async def send_message(self, *arguments, **options):
            await super().send_message(*arguments, **options)
            if len(self.asked) == 1:
                await anyio.sleep_forever()

    sender = FirstHangs()
    gate = TransactionGate(HERE, listed(THERE), sender=sender)
    async with anyio.create_task_group() as waiting, anyio.create_task_group() as first:
        for tasks in (first, waiting):
            tasks.start_soon(verdict, gate, THERE, prepare(ours(0)))
            await anyio.wait_all_tasks_blocked()
        first.cancel_scope.cancel()
    assert len(sender.asked) == 2


async def test_2pc_participant_limits_concurrent_queries_that_verify_one_coordinator():
    class Slow(Sender):
        async def send_message(self, target, message, *, node=None, timeout=None):
            self.asked.append(node)
            await anyio.sleep_forever()

    sender = Slow()
    gate = TransactionGate(HERE, listed(THERE, ELSEWHERE), sender=sender)
    async with anyio.create_task_group() as tasks:
        for number in range(1, 65):
            tasks.start_soon(verdict, gate, THERE, prepare(ours(number)))
        await until(lambda: len(sender.asked) == 64)
        assert (await verdict(gate, THERE, prepare(ours(65))))[0] is Status.RESOURCE_EXHAUSTED
        tasks.start_soon(verdict, gate, ELSEWHERE, prepare(TransactionId.generate(ELSEWHERE)))
        await until(lambda: ELSEWHERE in sender.asked)
        tasks.cancel_scope.cancel()
    assert " 0 queries" in repr(gate._provenance)


async def test_2pc_participant_does_not_verify_a_coordinator_again_after_a_reconnect():
    sender = Sender(TransactionState(StateKind.PREPARING))
    gate = TransactionGate(HERE, listed(THERE), sender=sender)
    assert await verdict(gate, THERE, prepare(ours(5))) is None
    gate._callers._known.clear()
    assert await verdict(gate, THERE, prepare(ours(5))) is None
    assert len(sender.asked) == 1


async def test_2pc_participant_verifies_a_coordinator_again_after_its_log_is_replaced():
    sender = Sender(TransactionState(StateKind.PREPARING))
    gate = TransactionGate(HERE, listed(THERE), sender=sender)
    for log in (5, 5, 6, 6):
        assert await verdict(gate, THERE, prepare(ours(log))) is None
    assert [message.transaction_id.log_id for _, message in sender.asked] == [5, 6]


async def test_2pc_prepare_from_the_local_coordinator_is_verified_without_a_network_query():
    known, strange = (TransactionId.generate(HERE) for _ in range(2))
    sender = Sender()
    for identity, status in ((known, None), (strange, Status.PERMISSION_DENIED)):
        gate = TransactionGate(HERE, listed(THERE), sender=sender)
        refusal = await verdict(gate, HERE, prepare(identity), coordinator=Coordinator(known))
        assert (refusal and refusal[0]) is status
    assert sender.asked == []


async def test_2pc_prepare_with_a_future_timestamp_and_no_sequence_number_is_rejected():
    """It would move the pruning horizon past all later transactions."""
    gate = TransactionGate(HERE, listed(THERE))
    now = int(time.time() * 1_000)
    soon, late = (TransactionId.generate(THERE, now_ms=now + minutes * 60_000) for minutes in (4, 6))
    numbered = TransactionId.generate(THERE, now_ms=now + 10**12, log_id=5, number=1)
    assert await verdict(gate, THERE, prepare(soon)) is None
    assert await verdict(gate, THERE, prepare(numbered)) is None
    _, reason = await verdict(gate, THERE, prepare(late))
    assert "future" in reason
