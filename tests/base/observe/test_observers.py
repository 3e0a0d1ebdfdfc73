"""Who observes: how they come and go, and what becomes of those that fail."""

import gc
import logging
import weakref

import anyio
import pytest

from orbit_net._base.observe.topics import observed
from orbit_net.errors import ConfigurationError
from orbit_net.observe import AttemptEnded, AttemptStarted, CallEnded, CallStarted, MessageSent, Occurrence, observe
from support.endings import CONTAINED, ending, only
from support.memory import in_memory
from support.settle import assert_no_leaks, until
from support.witness import Witness, told

pytestmark = pytest.mark.anyio


async def test_kinds():
    """An observer is told of what it has asked for, and of everything if it has asked for nothing."""
    async with in_memory() as (_, _, stub):
        await stub.unary(b"x")
        with (
            Witness(CallEnded) as ends,
            Witness(MessageSent) as sent,
            Witness() as every,
            Witness(Occurrence) as too,
        ):
            await stub.unary(b"x")
            await until(lambda: len(ends.events) == 2)
    assert {type(event) for event in ends.events} == {CallEnded}
    assert [event.side for event in sent.events] == ["client", "server"]
    assert too.events == every.events
    assert len(every.events) == 10


async def test_topics():
    """The core is told who observes, and when nobody does any more."""
    assert repr(observed) == "<Topics observed: none>"
    with observe(print, CallEnded) as observation:
        assert repr(observed) == "<Topics observed: calls>"
        with observe(print, MessageSent):
            assert repr(observed) == "<Topics observed: calls>"
        assert repr(observation) == f"<Observation of CallEnded by {print!r}>"
    observation.close()
    assert repr(observation) == "<Observation of CallEnded, closed>"
    with observe(print):
        assert all(getattr(observed, topic) is not None for topic in observed.__slots__)
    assert repr(observed) == "<Topics observed: none>"


@pytest.mark.parametrize("name", CONTAINED)
async def test_one_that_raises(name, anyio_backend, caplog):
    """The call and the other observers go on; the log has one line a minute, with the traceback."""
    if name == "foreign cancellation" and anyio_backend == "trio":
        pytest.skip("not applicable: trio has no foreign cancellation")
    error = await ending(name)

    def fail(_):
        raise error

    async with in_memory() as (server, channel, stub):
        with observe(fail), Witness() as witness:
            for _ in range(3):
                assert await stub.unary(b"x") == b"x"
            await told(witness, server, channel)
    [record] = caplog.records
    assert (record.name, record.levelno) == ("orbit_net.observe", logging.ERROR)
    assert record.exc_info[1] is error
    assert "failed on CallStarted" in record.getMessage()


@pytest.mark.parametrize("kind", [CallStarted, AttemptStarted, AttemptEnded, CallEnded])
async def test_what_is_for_the_program(kind):
    """A KeyboardInterrupt of an observer reaches the program, and leaves no call behind."""

    def interrupt(event):
        if getattr(event, "side", "client") == "client":
            raise KeyboardInterrupt

    async with in_memory() as (server, channel, stub):
        await stub.unary(b"x")
        with Witness() as witness:
            with observe(interrupt, kind), pytest.raises(BaseException) as raised:  # noqa: PT011 - or a group of it
                await stub.unary(b"x")
            assert isinstance(only(raised.value), KeyboardInterrupt)
            await told(witness, server, channel)


async def test_while_calls_run():
    """Who comes hears of the calls that begin from then on, and who goes hears nothing more."""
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
                await told(late)
                heard = len(late.events)
            assert [event.side for event in late.of(CallStarted)] == ["client", "server"]
            assert early.events == []
        await stub.unary(b"x")
        assert len(late.events) == heard
        await assert_no_leaks(server, channel)


async def test_one_that_goes_when_it_is_told():
    """An observer may close its own observation, and register another one."""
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
    assert repr(observed) == "<Topics observed: none>"


@pytest.mark.slow
@pytest.mark.cpython
async def test_nothing_stays_behind():
    """Neither the observer nor a call that it was told of."""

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
async def test_what_cannot_observe(given, message):
    """It is told so where it is given."""
    with pytest.raises(ConfigurationError, match=message):
        observe(*given)
    assert repr(observed) == "<Topics observed: none>"
