"""Whoever observes every call is asked when it begins, and reads its record at the end."""

import logging

import pytest

from orbit_net._base.observe.call_record import CallObserver
from orbit_net._base.observe.observation import observe_calls
from orbit_net._base.observe.topics import observed
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.memory import in_memory
from support.settle import until

pytestmark = pytest.mark.anyio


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


async def test_a_record():
    """One observer is given to each call that is wanted; the only attempt is told of with the end."""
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
    assert repr(observed) == "<Topics observed: none>"


async def test_what_is_open_when_it_is_closed():
    """A call that goes on is told to the end."""
    noting = Noting()
    async with in_memory() as (_, _, stub):
        observation = observe_calls(noting.begin)
        async with stub.chat() as call:
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
            observation.close()
            await call.end()
        await until(lambda: len(noting.told) == 3)


async def test_a_call_without_an_attempt():
    """It has none that it ended by."""
    noting = Noting()
    async with in_memory() as (_, _, stub):
        observation = observe_calls(noting.begin)
        with pytest.raises(RpcError):
            await stub.unary(b"x", timeout=0)
        observation.close()
    assert noting.told == [("client", "/test.Echo/Unary", Status.DEADLINE_EXCEEDED, 0, 0, None)]


async def test_one_that_fails(caplog, monkeypatch):
    """The call and the others go on, and the log has a line."""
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
