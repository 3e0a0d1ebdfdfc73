"""Link and its in-flight table: backpressure, lost connections and retirement."""

import math
import os
from collections import Counter
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.streams.link import Link
from orbit_net._transports.streams.link_queues import InFlight
from orbit_net._transports.streams.pending_invocation import AwaitedInvocation
from orbit_net.actors import LinkSettings
from orbit_net.errors import ConfigurationError, ConnectError, ConnectionLost, OrbitTimeout
from orbit_net.model import AddressableReference, InfoRequest, Invocation, InvocationValue, Message, NodeId, StringKey
from orbit_net.testing import MemoryNetwork, virtual_time
from support.cluster import FAST, Ledger, cluster
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

INVOCATIONS = int(os.environ.get("TEST_ORBIT_NET_INVOCATIONS", "4000"))
"""How many the test of random cuts makes; ``make slow`` makes 100,000."""


@pytest.mark.slow
async def test_random_cuts_of_a_peer_connection_leak_nothing_and_run_no_call_twice():
    random = Random(5)
    ends, executed = Counter(), Counter()

    class Once(Ledger):
        async def add(self, amount, tag=None):
            executed[tag] += 1
            return amount

    Once.__name__ = "Once"
    async with cluster("n1", "c1", actor=Once, hang=280) as ([node, caller], wires):
        over = False

        async def cut():
            while not over:
                for _ in range(random.randrange(20, 400)):
                    await anyio.lowlevel.checkpoint()
                await wires.cut()

        async def call(task):
            for number in range(INVOCATIONS // 50):
                tag = f"{task}-{number}"
                try:
                    value = await caller.ref("Once", task % 7).invoke("add", number, tag)
                except ConnectionLost:
                    ends["lost"] += 1
                except OrbitTimeout:
                    ends["timeout"] += 1
                else:
                    assert (value, executed[tag]) == (number, 1)
                    ends["value"] += 1

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cut)
            async with anyio.create_task_group() as callers:
                for task in range(50):
                    callers.start_soon(call, task)
            over = True
        link = caller._links.get(node.node_id)
        assert (len(link._in_flight), len(link._timers), len(link._admission.waiting)) == (0, 0, 0)
        assert link.connections > 3
    assert sum(ends.values()) == INVOCATIONS // 50 * 50
    assert ends["value"] > INVOCATIONS // 4
    assert set(executed.values()) == {1}


@pytest.mark.slow
async def test_peer_connection_queue_stays_bounded_when_the_peer_stalls():
    settings = LinkSettings(timeout=10.0, max_pending=64, max_queued=16_384, backoff=FAST.backoff)
    async with virtual_time(), cluster("n1", "c1", settings=settings, max_in_flight=8) as ([node, caller], _wires):
        Ledger.gates["g"] = anyio.Event()
        link = await caller._links.open(node.node_id)
        assert await link.info() == node.node_id
        errors = Counter()

        async def call():
            try:
                await caller.ref("Ledger", "a", timeout=1.0).invoke("wait", "g", " " * 4_000)
            except OrbitTimeout:
                errors["timeout"] += 1

        async with anyio.create_task_group() as tasks:
            for _ in range(200):
                tasks.start_soon(call)
            await until(lambda: link._admission.waiting)
            for _ in range(50):
                await anyio.lowlevel.checkpoint()
                assert len(link._in_flight) <= 64
                assert link._in_flight.queued_size <= 16_384
        assert errors == {"timeout": 200}
        assert (len(link._in_flight), link._in_flight.queued_size) == (0, 0)
        assert (len(link._admission.waiting), len(link._timers)) == (0, 0)


async def raw_link(accept, ask, **settings):
    """Run ``ask(link)`` against whatever ``accept`` does with the connections."""
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            wires = MemoryNetwork(tasks)
            wires.serve("peer:1", accept)
            options = LinkSettings(timeout=10.0, connect_timeout=0.05, backoff=FAST.backoff, **settings)
            link = Link(
                NodeId("me"), NodeId("peer"), "peer:1", settings=options, connector=lambda: wires.connect("peer:1")
            )
            async with link:
                await ask(link)
            await wires.close()
            tasks.cancel_scope.cancel()


async def test_silent_peer_fails_queued_requests_with_connect_error():
    async def silent(stream):
        await anyio.sleep_forever()

    async def ask(link):
        answer = await link.ask(InfoRequest(), until=anyio.current_time() + 5)
        assert isinstance(answer.error, ConnectError)
        assert not answer.reached
        with pytest.raises(ConnectError):
            await link.info()
        assert link.connections == 0

    await raw_link(silent, ask)


async def test_peer_connection_sends_no_invocation_to_a_node_with_an_unexpected_id():
    async with cluster("n1", "c1") as ([_node, caller], wires):
        link = Link(caller.node_id, NodeId("n9"), "n1:1", settings=FAST, connector=lambda: wires.connect("n1:1"))
        async with link:
            invocation = Invocation(AddressableReference("Ledger", StringKey("a")), "add", "[1]")
            answer = await link.ask(invocation, until=anyio.current_time() + 5)
        assert "default:n9 at n1:1, found default:n1" in str(answer.error)
        assert Ledger.log == {}


def link_of(caller, wires, *, settings=FAST):
    """Return a link to whoever is at n1:1."""
    return Link(caller.node_id, None, "n1:1", settings=settings, connector=lambda: wires.connect("n1:1"))


def waiting(key):
    """Return an invocation that waits for the gate ``g``."""
    return Invocation(AddressableReference("Ledger", StringKey(key)), "wait", '["g"]')


async def test_closed_peer_connection_fails_pending_and_later_requests():
    async with cluster("n1", "c1") as ([_node, caller], wires):
        Ledger.gates["g"] = anyio.Event()
        link = link_of(caller, wires)
        invocation = waiting("a")
        answers = []

        async def ask():
            answers.append(await link.ask(invocation, until=anyio.current_time() + 5))

        async with anyio.create_task_group() as tasks:
            async with link:
                tasks.start_soon(ask)
                await until(lambda: Ledger.log)
        late = await link.ask(invocation, until=anyio.current_time() + 5)
        assert [isinstance(answer.error, ConnectionLost) for answer in (*answers, late)] == [True, True]
        assert [answer.reached for answer in (*answers, late)] == [True, False]
        with pytest.raises(ConfigurationError):
            async with link:
                pass


async def test_draining_peer_connection_receives_pending_responses_but_sends_nothing_new():
    """The notification that a peer has left can overtake its last responses."""
    async with cluster("n1", "c1") as ([_node, caller], wires):
        Ledger.gates["g"] = anyio.Event()
        async with link_of(caller, wires) as link:
            answers = []

            async def ask(key):
                answers.append(await link.ask(waiting(key), until=anyio.current_time() + 5))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(ask, "a")
                tasks.start_soon(ask, "b")
                await until(lambda: len(Ledger.log) == 2)
                link.retire()
                assert "ending, 0 queued, 2 in flight" in repr(link)
                await ask("c")
                assert (len(answers), answers[0].reached) == (1, False)
                Ledger.gates["g"].set()
            assert [answer.content for answer in answers[1:]] == [InvocationValue('"g"')] * 2
            await until(lambda: not link._open)
            assert "closed, 0 queued, 0 in flight" in repr(link)
            assert not len(link._timers)


async def test_draining_peer_connection_fails_unanswered_requests_after_a_timeout():
    settings = LinkSettings(timeout=10.0, connect_timeout=2.0, backoff=FAST.backoff)
    async with virtual_time(), cluster("n1", "c1") as ([_node, caller], wires):
        Ledger.gates["g"] = anyio.Event()
        async with link_of(caller, wires, settings=settings) as link:
            answers = []

            async def ask():
                answers.append(await link.ask(waiting("a"), until=anyio.current_time() + 15))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(ask)
                await until(lambda: Ledger.log)
                link.retire()
            [answer] = answers
            assert isinstance(answer.error, ConnectionLost)
            assert answer.reached


async def test_draining_peer_connection_closes_immediately_if_nothing_is_in_flight():
    async with cluster("n1", "c1") as ([_node, caller], wires):
        async with link_of(caller, wires) as link:
            await link.info()
            link.retire()
            assert "closed, 0 queued, 0 in flight" in repr(link)
        answers = []
        wires.down.add("n1:1")
        async with link_of(caller, wires) as link:

            async def ask():
                answers.append(await link.ask(InfoRequest(), until=anyio.current_time() + 5))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(ask)
                await until(lambda: link._in_flight.queued)
                link.retire()
        assert [(type(answer.error), answer.reached) for answer in answers] == [(ConnectionLost, False)]


async def test_peer_connection_at_its_pending_request_limit_serves_waiting_callers_in_order():
    settings = LinkSettings(timeout=10.0, max_pending=1, backoff=FAST.backoff)
    async with cluster("n1", "c1", settings=settings) as ([_node, caller], _):
        order = []

        async def call(number):
            await caller.ref("Ledger", "a").invoke("add", 1, number)
            order.append(number)

        async with anyio.create_task_group() as tasks:
            for number in range(20):
                tasks.start_soon(call, number)
                await until(lambda number=number: len(caller._links) == 1 or number)
        assert sorted(order) == list(range(20))
        assert next(iter(Ledger.log.values())) == order


@pytest.mark.parametrize(
    "setting", ["timeout", "max_pending", "max_queued", "max_message", "max_attempts", "connect_timeout"]
)
async def test_peer_connection_settings_reject_zero(setting):
    with pytest.raises(ConfigurationError, match=setting):
        LinkSettings(**{setting: 0})


async def test_pending_invocation_keeps_only_its_first_outcome():
    pending = AwaitedInvocation(any_message(), anyio.Event(), idempotent=False, until=math.inf)
    pending.lost(ConnectionLost("gone"))
    pending.expire()
    pending.answer(InfoRequest())
    assert isinstance(pending.error, ConnectionLost)
    assert pending.content is None
    assert not pending.wanted


def any_message():
    """Any message."""
    return Message(1, InfoRequest())


INVOCATION = Invocation(AddressableReference("A", StringKey("1")), "m")


class Asked:
    """A question of a given size."""

    def __init__(self, number, *, idempotent=False, size=1):
        self.message = Message(number, INVOCATION)
        self.idempotent = idempotent
        self.over = False
        self.actor = None
        self.size = size

    def again(self):
        self.message = replace(self.message, attempts=self.message.attempts + 1)


def take(requests):
    """Mark the first queued request as sent, if there is one."""
    for first in list(requests.waiting())[:1]:
        requests.take(first, SimpleNamespace(unanswered={}))


def numbers(questions):
    """Return the numbers of questions."""
    return [question.message.message_id for question in questions]


def test_lost_connection_requeues_idempotent_requests_and_fails_the_others():
    pending = InFlight(10, 10, 3)
    for number in range(6):
        pending.add(Asked(number, idempotent=number % 2 == 0))
    for _ in range(4):
        take(pending)
    assert numbers(pending.lost()) == [1, 3]
    assert [(q.message.message_id, q.message.attempts) for q in pending.waiting()] == [
        (0, 1),
        (2, 1),
        (4, 0),
        (5, 0),
    ]


def test_queued_request_is_marked_unsent_when_the_connection_fails():
    pending = InFlight(10, 10, 3)
    sent, queued = Asked(1), Asked(2)
    for question in (sent, queued):
        question.submitted = True
        pending.add(question)
    take(pending)
    assert pending.unsent() == [queued]
    assert (sent.submitted, queued.submitted) == (True, False)


def test_idempotent_request_fails_after_max_attempts():
    pending = InFlight(10, 10, 3)
    pending.add(Asked(1, idempotent=True))
    for _ in range(2):
        take(pending)
        assert pending.lost() == []
    take(pending)
    assert numbers(pending.lost()) == [1]
    assert len(pending) == 0


def test_peer_connection_limits_both_request_count_and_queued_bytes():
    pending = InFlight(3, 10, 1)
    assert pending.has_room(100)
    pending.add(Asked(1, size=100))
    assert not pending.has_room(1)
    take(pending)
    assert pending.has_room(1)
    pending.add(Asked(2, size=1))
    assert not pending.has_room(10)
    pending.add(Asked(3, size=1))
    assert not pending.has_room(0)
    assert pending.withdraw(2)
    assert not pending.withdraw(1)
    assert not pending.withdraw(99)
    assert pending.has_room(9)


STEPS = st.lists(
    st.sampled_from(["add", "add!", "take", "answer", "withdraw", "lost", "unsent", "unread"]), max_size=60
)


@pytest.mark.slow
@given(STEPS, st.data())
def test_every_in_flight_request_completes_exactly_once(steps, data):
    pending, alive, over = InFlight(1000, 1000, 3), {}, []
    for number, step in enumerate(steps):
        if step.startswith("add"):
            alive[number] = Asked(number, idempotent=step == "add!", size=number)
            pending.add(alive[number])
        elif step == "take":
            take(pending)
        elif step in ("answer", "withdraw") and alive:
            chosen = data.draw(st.sampled_from(sorted(alive)))
            if step == "withdraw":
                pending.withdraw(chosen)
                over.append(chosen)
            elif pending.answered(chosen) is not None:
                over.append(chosen)
        elif step in ("lost", "unsent", "unread"):
            over += numbers(getattr(pending, step)())
        for number_over in over:
            alive.pop(number_over, None)
        assert len(pending) == len(alive)
        assert pending.queued_size == sum(q.size for q in pending._queue.values())
        assert not set(pending._queue) & set(pending._flying)
    assert len(over) == len(set(over))


def test_response_with_an_unknown_message_id_matches_no_request():
    assert InFlight(1, 1, 1).answered(7) is None


@pytest.mark.parametrize("step", ["unsent", "unread", "lost"])
def test_empty_in_flight_table_has_no_requests_to_fail(step):
    assert getattr(InFlight(1, 1, 1), step)() == []
