"""The driver of coordinators and participants: durability order, timers and in-flight messages."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._transports.transactions.core.effects import Effects, News, Outgoing
from orbit_net._transports.transactions.core_driver import CoreDriver
from orbit_net.errors import ConfigurationError, StorageError
from support.settle import turns, until

pytestmark = pytest.mark.anyio


class Log:
    """A log in memory that can be told to fail."""

    blocking = checkpoint_due = False

    def __init__(self, order, *, broken=None):
        self.order = order
        self.broken = broken
        self.closed = False

    def load(self):
        if self.broken == "load":
            raise StorageError("nothing can be read")
        return ["stored"]

    def write(self, records):
        if self.broken == "write":
            raise StorageError("the disk is full")
        self.order.extend(records)

    def close(self):
        self.closed = True


class Core:
    """Has something to do once, when the test says so."""

    def __init__(self):
        self.time = None

    def due(self):
        return self.time

    def tick(self, now):
        self.time = None
        return Effects(now=(Outgoing("tick"),))


class Driven:
    """A driver, and in ``order`` what it has done."""

    def __init__(self, broken=None):
        self.order = []
        self.core = Core()
        self.log = Log(self.order, broken=broken)
        self.driver = CoreDriver(
            "a thing",
            self.core,
            self.log,
            send=lambda outgoing: self.order.append(outgoing.message),
            publish=lambda news: self.order.append(news.state),
            failed=self.order.append,
        )


@asynccontextmanager
async def driven(broken=None):
    """Give one that serves."""
    thing = Driven(broken)
    assert await thing.driver.open() == ["stored"]
    try:
        yield thing
    finally:
        await thing.driver.close()


EFFECTS = Effects(
    now=(Outgoing("now"),), records=("record",), after=(Outgoing("after"),), news=(News("id", "news", final=True),)
)


async def test_2pc_runtime_writes_log_records_before_dependent_messages_and_events():
    async with driven() as thing:
        thing.driver.do(EFFECTS)
        assert thing.order == ["now", "record", "after", "news"]


async def test_2pc_runtime_sends_nothing_after_its_log_fails():
    async with driven("write") as thing:
        thing.driver.do(EFFECTS)
        failure = thing.driver.failure
        assert thing.order == ["now", failure]
        thing.driver.do(EFFECTS)
        assert thing.order == ["now", failure]
        assert (thing.driver.serving, thing.driver.state) == (False, "failed")
        with pytest.raises(StorageError, match="the disk is full"):
            await thing.driver.sync()


async def test_log_failure_cancels_in_flight_requests():
    """A Prepare that is tried again would lock actors for a coordinator that cannot decide."""
    async with driven("write") as it:
        asked, answered = [], []

        async def ask():
            asked.append("asked")
            await anyio.sleep_forever()

        it.driver.ask(["key"], ask, answered.append)
        await until(lambda: asked)
        it.driver.do(Effects(records=("record",)))
        await until(lambda: not it.driver.in_flight("key"))
        assert answered == []


async def test_2pc_runtime_fires_a_due_state_machine_timer_when_woken():
    async with driven() as thing:
        await turns(3)
        thing.core.time = anyio.current_time()
        thing.driver.nudge()
        await until(lambda: thing.order == ["tick"])


async def test_2pc_runtime_sends_a_reply_only_after_its_log_records_are_durable():
    async with driven() as thing:
        replies = []
        thing.driver.reply(Effects(now=(Outgoing("no"),), lazy=("late",)), replies.append)
        assert replies == ["no"]
        effects = Effects(records=("vote",), after=(Outgoing("yes"), Outgoing("more")))
        thing.driver.reply(effects, lambda reply: thing.order.append(f"said: {reply}"))
        assert thing.order == ["late", "vote", "said: yes", "more"]


async def test_2pc_reply_is_not_sent_if_its_log_write_fails():
    async with driven("write") as thing:
        thing.driver.reply(Effects(records=("vote",), after=(Outgoing("yes"),)), thing.order.append)
        assert thing.order == [thing.driver.failure]


async def test_2pc_request_stops_being_in_flight_before_its_response_callback_runs():
    """The callback may send the same message again."""
    async with driven() as thing:
        answer, taken = anyio.Event(), []

        async def ask():
            assert inherited_deadline.get() is None
            await answer.wait()
            return "answer"

        def take(value):
            taken.append((value, thing.driver.in_flight("key")))

        inherited_deadline.set(5.0)
        thing.driver.ask(("key", "other"), ask, take)
        assert thing.driver.in_flight("key")
        assert thing.driver.in_flight("other")
        answer.set()
        await until(lambda: taken)
        assert taken == [("answer", False)]
        inherited_deadline.set(None)


async def test_closed_2pc_runtime_ignores_work_and_cannot_be_reopened():
    async with driven() as thing:
        pass
    assert thing.log.closed
    assert thing.driver.state == "closed"
    thing.driver.do(EFFECTS)
    thing.driver.ask(("key",), anyio.sleep_forever, thing.order.append)
    assert not thing.driver.in_flight("key")
    assert thing.order == []
    with pytest.raises(ConfigurationError, match="a thing can be entered once"):
        await thing.driver.open()


async def test_2pc_runtime_closes_its_log_when_loading_it_fails():
    thing = Driven("load")
    with pytest.raises(StorageError, match="nothing can be read"):
        await thing.driver.open()
    assert thing.log.closed
    assert not thing.driver.serving
