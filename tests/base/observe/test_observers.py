"""Registration and failure of event observers and call observers."""

import gc
import logging
import weakref

import anyio
import pytest

from orbit_net._base.observe.call_record import CallObserver
from orbit_net._base.observe.observation import observe_calls
from orbit_net._base.observe.topics import observed
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.observe import AttemptEnded, AttemptStarted, CallEnded, CallStarted, Event, MessageSent, observe
from orbit_net.status import Status
from support.event_recorder import Witness, check_events
from support.memory import in_memory
from support.settle import assert_no_leaks, until
from support.user_errors import CONTAINED, ending, only

pytestmark = pytest.mark.anyio


def active_topics():
    return [topic for topic in observed.__slots__ if getattr(observed, topic) is not None]


async def test_observer_receives_only_the_event_types_it_subscribed_to():
    async with in_memory() as (_, _, stub):
        await stub.unary(b"x")
        with (
            Witness(CallEnded) as ends,
            Witness(MessageSent) as sent,
            Witness() as every,
            Witness(Event) as too,
        ):
            await stub.unary(b"x")
            await until(lambda: len(ends.events) == 2)
    assert {type(event) for event in ends.events} == {CallEnded}
    assert [event.side for event in sent.events] == ["client", "server"]
    assert too.events == every.events
    assert len(every.events) == 10


async def test_event_category_is_enabled_only_while_it_has_an_observer():
    assert active_topics() == []
    with observe(print, CallEnded) as observation:
        assert active_topics() == ["calls"]
        with observe(print, MessageSent):
            assert active_topics() == ["calls"]
        assert repr(print) in repr(observation)
        assert "calls" in repr(observed)
    observation.close()
    assert "closed" in repr(observation)
    with observe(print):
        assert all(getattr(observed, topic) is not None for topic in observed.__slots__)
    assert active_topics() == []


@pytest.mark.parametrize("name", CONTAINED)
async def test_raising_observer_is_logged_once_and_the_calls_succeed(name, anyio_backend, caplog):
    if name == "foreign cancellation" and anyio_backend == "trio":
        pytest.skip("not applicable: trio has no foreign cancellation")
    error = await ending(name)

    def fail(_):
        raise error

    async with in_memory() as (server, channel, stub):
        with observe(fail), Witness() as witness:
            for _ in range(3):
                assert await stub.unary(b"x") == b"x"
            await check_events(witness, server, channel)
    [record] = caplog.records
    assert (record.name, record.levelno) == ("orbit_net.observe", logging.ERROR)
    assert record.exc_info[1] is error
    assert "failed on CallStarted" in record.getMessage()


@pytest.mark.parametrize("kind", [CallStarted, AttemptStarted, AttemptEnded, CallEnded])
async def test_keyboard_interrupt_in_an_observer_reaches_the_caller(kind):
    def interrupt(event):
        if getattr(event, "side", "client") == "client":
            raise KeyboardInterrupt

    async with in_memory() as (server, channel, stub):
        await stub.unary(b"x")
        with Witness() as witness:
            with observe(interrupt, kind), pytest.raises(BaseException) as raised:  # noqa: PT011 - or a group of it
                await stub.unary(b"x")
            assert isinstance(only(raised.value), KeyboardInterrupt)
            await check_events(witness, server, channel)


async def test_observer_sees_only_calls_started_while_it_is_registered():
    async with in_memory() as (server, channel, stub):
        async with stub.chat() as first:
            await first.send_message(b"x")
            assert await first.recv_message() == b"x"
            with Witness() as late:
                async with stub.chat() as second:
                    await second.send_message(b"x")
                    assert await second.recv_message() == b"x"
                    await first.send_message(b"y")
                    assert await first.recv_message() == b"y"
                    early = Witness()
                    with early:
                        pass
                await first.end()
                assert await first.recv_message() is None
                await check_events(late)
                heard = len(late.events)
            assert [event.side for event in late.of(CallStarted)] == ["client", "server"]
            assert early.events == []
        await stub.unary(b"x")
        assert len(late.events) == heard
        await assert_no_leaks(server, channel)


async def test_observer_can_unregister_and_register_from_its_own_callback():
    seen = []

    def once(event):
        seen.append(event)
        observations.pop().close()
        observations.append(observe(seen.append, CallEnded))

    async with in_memory() as (_, _, stub):
        observations = [observe(once, CallStarted)]
        await stub.unary(b"x")
        observations.pop().close()
    assert [type(event) for event in seen][:1] == [CallStarted]
    assert active_topics() == []


@pytest.mark.slow
@pytest.mark.cpython
async def test_closed_observation_retains_neither_observer_nor_call():
    class Watching:
        def __call__(self, event):
            pass

    async with in_memory() as (server, channel, stub):
        observer = Watching()
        with observe(observer):
            call = stub.chat()
            async with call:
                await call.send_message(b"x", end=True)
                assert await call.recv_message() == b"x"
            await stub.unary(b"x")
        await assert_no_leaks(server, channel)
        observer, call = weakref.ref(observer), weakref.ref(call)
        gc.collect()
        await anyio.lowlevel.checkpoint()
        assert (observer(), call()) == (None, None)


async def _asynchronous(event):
    pass


@pytest.mark.parametrize(
    ("given", "message"),
    [((7,), "observer is 7"), ((_asynchronous,), "not awaited"), ((print, int), "a kind"), ((print, "x"), "a kind")],
)
async def test_invalid_observer_or_event_type_is_rejected(given, message):
    with pytest.raises(ConfigurationError, match=message):
        observe(*given)
    assert active_topics() == []


class Noting(CallObserver):
    """Remembers what it is told."""

    def __init__(self):
        self.told = []

    def begin(self, call):
        """Observe a call, which is not told of its messages."""
        call.observers.append(self)

    def attempt_begun(self, attempt):
        self.told.append(("begun", attempt.number))

    def attempt_ended(self, attempt):
        self.told.append(("ended", attempt.number))

    def message_sent(self, attempt, size, compressed_size):
        raise AssertionError("it has not asked for messages")

    def ended(self, call):
        last = call.last and (call.last.status, call.last.sent_bytes, call.last.seconds <= call.seconds)
        self.told.append((call.side, call.method, call.status, call.sent_bytes, call.received_bytes, last))


async def test_call_observer_gets_records_only_of_calls_started_while_registered():
    noting = Noting()
    async with in_memory() as (_, _, stub):
        await stub.unary(b"before")
        observation = observe_calls(noting.begin)
        await stub.unary(b"four")
        observation.close()
        observation.close()
        await stub.unary(b"after")
        await until(lambda: len(noting.told) == 3)
    assert noting.told[0] == ("begun", 1)
    client = ("client", "/test.Echo/Unary", Status.OK, 4, 4, (Status.OK, 4, True))
    assert sorted(noting.told[1:]) == [client, ("server", "/test.Echo/Unary", Status.OK, 4, 4, None)]
    assert active_topics() == []


async def test_call_observer_sees_the_end_of_a_call_that_outlasts_its_registration():
    noting = Noting()
    async with in_memory() as (_, _, stub):
        observation = observe_calls(noting.begin)
        async with stub.chat() as call:
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
            observation.close()
            await call.end()
        await until(lambda: len(noting.told) == 3)


async def test_record_of_a_call_that_expired_before_sending_has_no_attempt():
    noting = Noting()
    async with in_memory() as (_, _, stub):
        observation = observe_calls(noting.begin)
        with pytest.raises(RpcError):
            await stub.unary(b"x", timeout=0)
        observation.close()
    assert noting.told == [("client", "/test.Echo/Unary", Status.DEADLINE_EXCEEDED, 0, 0, None)]


async def test_failing_call_observer_is_logged_and_affects_no_call_or_observer(caplog, monkeypatch):
    monkeypatch.setattr("orbit_net._base.observe.call_record._failing", {})

    class Broken(CallObserver):
        def attempt_begun(self, attempt):
            raise ValueError("mine")

        ended = attempt_begun

    def begin(call):
        call.observers.append(Broken())
        raise LookupError("too")

    noting = Noting()
    async with in_memory() as (_, _, stub):
        observations = [observe_calls(begin), observe_calls(noting.begin)]
        assert await stub.unary(b"x") == b"x"
        await until(lambda: len(noting.told) == 3)
        for observation in observations:
            observation.close()
    assert {record.levelno for record in caplog.records} == {logging.ERROR}
    assert {type(record.exc_info[1]) for record in caplog.records} == {ValueError, LookupError}
