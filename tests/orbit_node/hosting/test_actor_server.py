"""ActorServer: activation, turn order, limits, deactivation and shutdown."""

import math
from functools import wraps

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.actors import ActorServer, ActorSettings
from orbit_net.directory import ActorClaim, Incarnation
from orbit_net.errors import ConfigurationError
from orbit_net.model import (
    AddressableReference,
    Failure,
    Int64Key,
    Invocation,
    InvocationFailure,
    InvocationValue,
    StringKey,
)
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.testing import virtual_time
from support.settle import until

pytestmark = pytest.mark.anyio


class Asking:
    """Keeps the answer."""

    def __init__(self):
        self.wanted = True
        self.until = math.inf
        self.content = None

    def answer(self, content, source=None):
        assert self.content is None, "one answer"
        self.content = content


class Diary:
    """Writes down its life; ``gate`` holds ``slow`` and ``on_deactivate``."""

    def __init__(self, reference):
        self.reference = reference
        self.seen = []

    async def on_activate(self):
        EVENTS.append("activate")
        if self.reference.key == StringKey("broken"):
            raise RuntimeError("no database")

    async def on_deactivate(self):
        EVENTS.append("deactivate")

    async def note(self, word="x"):
        EVENTS.append(word)
        return word

    async def slow(self):
        EVENTS.append("slow")
        await GATE[0].wait()
        return "done"


EVENTS, GATE = [], []


def ask(actors, method="note", key="1", arguments="[]"):
    """Submit an invocation and return who asks."""
    asking = Asking()
    actors.submit(Invocation(AddressableReference("Diary", StringKey(key)), method, arguments), asking)
    return asking


@pytest.fixture
async def actors():
    EVENTS.clear()
    GATE[:] = [anyio.Event()]
    async with ActorServer(settings=ActorSettings(max_actors=3, max_mailbox=4)) as server:
        server.register(Diary)
        yield server


async def test_actor_activates_once_runs_calls_in_order_and_deactivates_on_drain(actors):
    asked = [ask(actors, arguments=f'["{word}"]') for word in "abc"]
    await until(lambda: asked[-1].content)
    assert [asking.content for asking in asked] == [InvocationValue(f'"{word}"') for word in "abc"]
    await actors.drain()
    assert EVENTS == ["activate", "a", "b", "c", "deactivate"]
    assert actors.active == ()


async def test_class_whose_constructor_takes_no_arguments_can_be_invoked():
    class Counter:
        def __init__(self):
            self.total = 0

        async def add(self):
            self.total += 1
            return self.total

    async with OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"})) as node:
        node.register(Counter)
        await node.wait_ready()
        assert await node.actors.proxy(Counter, "one").add() == 1


async def test_decorated_constructor_gets_the_reference():
    def with_reference(constructor):
        return wraps(constructor)(lambda self, reference: setattr(self, "reference", reference))

    class Named:
        @with_reference
        def __init__(self):
            pass

        async def key(self):
            return self.reference.key.key

    async with OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"})) as node:
        node.register(Named)
        await node.wait_ready()
        assert await node.actors.proxy(Named, "one").key() == "one"


async def test_slow_method_blocks_only_its_own_actor(actors):
    slow, after = ask(actors, "slow"), ask(actors)
    other = ask(actors, key="2")
    await until(lambda: other.content)
    assert (slow.content, after.content) == (None, None)
    GATE[0].set()
    await until(lambda: after.content)
    assert slow.content == InvocationValue('"done"')


async def test_call_that_arrives_during_deactivation_reactivates_the_actor(actors):
    ask(actors, "slow")
    await until(lambda: "slow" in EVENTS)
    actors.deactivate(slow_reference())
    late = ask(actors, arguments='["late"]')
    GATE[0].set()
    await until(lambda: late.content)
    assert EVENTS == ["activate", "slow", "deactivate", "activate", "late"]


def slow_reference():
    """The actor that :func:`ask` means."""
    return AddressableReference("Diary", StringKey("1"))


async def test_call_is_rejected_when_the_mailbox_or_the_actor_limit_is_full(actors):
    ask(actors, "slow")
    await until(lambda: "slow" in EVENTS)
    asked = [ask(actors) for _ in range(5)]
    assert [isinstance(asking.content, Failure) for asking in asked] == [False] * 4 + [True]
    others = [ask(actors, key=key) for key in "234"]
    assert [isinstance(asking.content, Failure) for asking in others] == [False, False, True]
    GATE[0].set()


async def test_abandoned_call_is_skipped_unless_it_is_already_running(actors):
    slow, gone = ask(actors, "slow"), ask(actors, arguments='["gone"]')
    await until(lambda: "slow" in EVENTS)
    slow.wanted = gone.wanted = False
    GATE[0].set()
    last = ask(actors, arguments='["last"]')
    await until(lambda: last.content)
    assert "gone" not in EVENTS
    assert slow.content == InvocationValue('"done"')


async def test_failed_activation_is_reported_and_retried_on_the_next_call(actors):
    for _ in range(2):
        broken = ask(actors, key="broken")
        await until(lambda broken=broken: broken.content)
        assert isinstance(broken.content, InvocationFailure)
        assert "RuntimeError" in broken.content.description
        await until(lambda: not actors.active)
    assert EVENTS == ["activate", "activate"]


async def test_idle_actor_is_deactivated_and_reactivated_on_demand():
    EVENTS.clear()
    async with ActorServer(settings=ActorSettings(idle=0.02)) as actors:
        actors.register(Diary)
        for _ in range(2):
            asking = ask(actors)
            await until(lambda asking=asking: asking.content)
            await until(lambda: not actors.active)
    assert EVENTS == ["activate", "x", "deactivate"] * 2


async def test_closing_the_actor_server_fails_running_and_queued_calls():
    EVENTS.clear()
    GATE[:] = [anyio.Event()]
    async with ActorServer() as actors:
        actors.register(Diary)
        slow, waits = ask(actors, "slow"), ask(actors)
        await until(lambda: "slow" in EVENTS)
    assert isinstance(slow.content, InvocationFailure)
    assert isinstance(waits.content, Failure)


@pytest.mark.parametrize("cancel", [True, False])
async def test_lease_expiry_fails_running_queued_and_later_actor_calls(cancel):
    """Only the clock shows the expiry, as after a process pause."""
    EVENTS.clear()
    GATE[:] = [anyio.Event()]
    async with ActorServer(settings=ActorSettings(cancel_lost=cancel)) as actors:
        actors.register(Diary)
        incarnation = Incarnation(1, math.inf)
        slow, waits = Asking(), Asking()
        for asking, method in ((slow, "slow"), (waits, "note")):
            actors.submit(Invocation(slow_reference(), method, "[]"), asking, ActorClaim(incarnation, 7))
        await until(lambda: "slow" in EVENTS)
        incarnation.until = anyio.current_time()
        GATE[0].set()
        await until(lambda: not actors.active)
        assert EVENTS == ["activate", "slow"]
        assert isinstance(slow.content, InvocationFailure), "it may have run"
        assert isinstance(waits.content, Failure), "it has not run"
        late = Asking()
        actors.submit(Invocation(slow_reference(), "note", "[]"), late, ActorClaim(incarnation, 7))
        await until(lambda: late.content)
        assert isinstance(late.content, Failure)
        assert EVENTS == ["activate", "slow"]


async def test_idle_actor_rejects_calls_after_its_lease_has_expired():
    EVENTS.clear()
    async with ActorServer() as actors:
        actors.register(Diary)
        incarnation, early, late = Incarnation(1, math.inf), Asking(), Asking()
        invocation = Invocation(slow_reference(), "note", "[]")
        actors.submit(invocation, early, ActorClaim(incarnation, 7))
        await until(lambda: early.content)
        incarnation.until = anyio.current_time()
        actors.submit(invocation, late)
        await until(lambda: late.content)
        assert isinstance(late.content, Failure)
        assert EVENTS == ["activate", "x"]


class Mixed:
    """A class with a plain method."""

    def plain(self):
        """Not async."""


class Empty:
    """A class without methods."""


@pytest.mark.parametrize("actor_class", [Mixed, Empty])
async def test_actor_class_with_a_sync_method_or_no_methods_is_rejected(actor_class):
    with pytest.raises(ConfigurationError):
        ActorServer().register(actor_class)


async def test_registering_an_actor_type_name_twice_is_rejected(actors):
    with pytest.raises(ConfigurationError, match="already"):
        actors.register(Diary)
    actors.register(Diary, name="Journal", factory=Diary)
    assert actors.addressable_types == ("Diary", "Journal")


@pytest.mark.parametrize("setting", ["idle", "max_actors", "max_mailbox", "deactivation"])
async def test_actor_settings_reject_zero(setting):
    with pytest.raises(ConfigurationError, match=setting):
        ActorSettings(**{setting: 0})


MANY = 2_000
FEW = 100  # of which a turn of the event loop has no more


class Sleeper:
    """Counts those that are awake; ``leaving`` is set when the first one leaves."""

    awake = 0
    leaving = None

    def __init__(self, reference):
        pass

    async def on_activate(self):
        Sleeper.awake += 1

    async def on_deactivate(self):
        Sleeper.awake -= 1
        Sleeper.leaving.set()

    async def nap(self):
        pass


class Nobody:
    """Waits for an answer, and does not look at it."""

    wanted = True
    until = float("inf")

    def answer(self, content, source=None):
        """Take it."""


async def most_in_a_turn():
    """Return how many have left in one turn of the event loop at most, when all have."""
    most, before = 0, Sleeper.awake
    while before:
        await checkpoint()
        most, before = max(most, before - Sleeper.awake), Sleeper.awake
    return most


async def fill(actors):
    """Activate many."""
    Sleeper.awake, Sleeper.leaving = 0, anyio.Event()
    for number in range(MANY):
        actors.submit(Invocation(AddressableReference("Sleeper", Int64Key(number)), "nap"), Nobody())
    await until(lambda: Sleeper.awake == MANY)


@pytest.mark.slow
async def test_idle_actors_are_deactivated_in_small_batches():
    async with virtual_time(), ActorServer(settings=ActorSettings(idle=300)) as actors:
        actors.register(Sleeper)
        await fill(actors)
        await Sleeper.leaving.wait()
        assert 0 < await most_in_a_turn() <= FEW
        await until(lambda: not len(actors))


@pytest.mark.slow
@pytest.mark.usefixtures("unpaced")
async def test_drain_deactivates_actors_in_small_batches():
    async with ActorServer() as actors:
        actors.register(Sleeper)
        await fill(actors)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(actors.drain)
            assert 0 < await most_in_a_turn() <= FEW
        assert not len(actors)


@pytest.mark.slow
async def test_actor_called_during_an_idle_sweep_stays_active():
    async with virtual_time(), ActorServer(settings=ActorSettings(idle=300)) as actors:
        actors.register(Sleeper)
        await fill(actors)
        await Sleeper.leaving.wait()
        assert Sleeper.awake > MANY - FEW
        last = AddressableReference("Sleeper", Int64Key(MANY - 1))
        actors.submit(Invocation(last, "nap"), Nobody())
        while Sleeper.awake > 1:
            await checkpoint()
        assert actors.active == (last,)
