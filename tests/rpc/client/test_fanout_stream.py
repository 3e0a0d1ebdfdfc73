"""What stands for the streams of several attempts, over attempts that are no more than lists."""

import anyio
import pytest

from orbit_net._rpc.client.retry.hedging import FanoutStream
from orbit_net.errors import LocalProtocolError
from orbit_net.net import Failure
from orbit_net.status import Status
from support.settle import turns, until

pytestmark = pytest.mark.anyio

GONE = Failure(Status.UNAVAILABLE, "gone")


class Kept:
    """A stream that keeps what is done with it; ``has_room`` is what it says to each message."""

    ended = False

    def __init__(self, *, failure=None, has_room=True):
        self.failure = failure
        self.has_room = has_room
        self.did = []

    def send(self, message, *, end=False):
        self.did.append((message, end))
        return self.has_room

    def send_end(self):
        self.did.append("end")

    def reset(self, error_code):
        self.did.append(error_code)

    async def room(self):
        self.did.append("room")


class Attempts:
    """Two attempts, of which the first is chosen by :meth:`commit` or :meth:`decide`."""

    def __init__(self, *streams):
        self.streams = list(streams)
        self.fanout = self.stream = FanoutStream(self)
        self.committed = self.decided = self.let = False
        self.reviews = 0

    def review(self):
        self.reviews += 1
        return self.decided

    def commit(self):
        self.decide()

    def decide(self):
        self.decided = True
        self.stream = self.streams[0] if self.streams else None
        self.fanout.wake()

    def running(self):
        return self.streams

    def release(self):
        self.let = True

    def __repr__(self):
        return f"<{len(self.streams)} attempts>"


async def test_everything_goes_to_all():
    """Messages, the end and a reset reach each attempt that is under way."""
    attempts = Attempts(Kept(), Kept(has_room=False))
    fanout = attempts.fanout
    assert fanout.send(b"1") is True  # never waits for room: the replay buffer bounds what is queued
    assert fanout.send(b"2", end=True) is True
    fanout.send_end()
    fanout.reset(8)
    assert [stream.did for stream in attempts.streams] == [[(b"1", False), (b"2", True), "end", 8]] * 2
    assert not fanout.ended
    assert (fanout.headers, fanout.trailers, len(fanout.inbox)) == (None, None, 0)
    assert repr(fanout) == "<FanoutStream of <2 attempts>>"


async def test_a_call_that_cannot_keep_its_messages_goes_on_with_one():
    """Once the call is committed a message goes to the chosen attempt, with its word on the room that there is."""
    attempts = Attempts(Kept(has_room=False), Kept())
    attempts.committed = True
    assert attempts.fanout.send(b"1") is False
    await attempts.fanout.room()
    assert [stream.did for stream in attempts.streams] == [[(b"1", False), "room"], []]


@pytest.mark.parametrize("streams", [(), (Kept(failure=GONE),)], ids=["none", "failed"])
async def test_a_message_that_nobody_takes(streams):
    """With no attempt to go on with there is nothing to wait for: receiving tells how the call failed."""
    attempts = Attempts(*streams)
    attempts.committed = True
    assert attempts.fanout.send(b"1") is True
    assert [stream.did for stream in attempts.streams] == [[] for _ in streams]


async def test_room_without_a_choice():
    """While all run, there is always room."""
    attempts = Attempts(Kept(), Kept())
    await attempts.fanout.room()
    attempts.streams.clear()
    attempts.decide()
    await attempts.fanout.room()


async def test_receiving_waits_for_the_choice():
    """It returns None then; being woken without a choice is not enough, and one task may wait at a time."""
    attempts = Attempts(Kept())
    fanout = attempts.fanout
    got = []

    async def receive():
        got.append(await fanout.receive())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(receive)
        await until(lambda: fanout.awaited)
        with pytest.raises(LocalProtocolError, match="already receiving"):
            await fanout.arrival()
        fanout.wake()
        await turns(5)
        assert not got
        assert fanout.awaited is True
        attempts.decide()
    assert got == [None]
    assert not fanout.awaited


async def test_a_cancelled_receiver_leaves_no_news_behind():
    """The attempts are reviewed on its way out: it may have been the one that was woken for the answer."""
    attempts = Attempts(Kept())
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(attempts.fanout.arrival)
        await until(lambda: attempts.fanout.awaited)
        before = attempts.reviews
        tasks.cancel_scope.cancel()
    assert attempts.reviews == before + 1


async def test_failing_and_letting_go():
    """A failure from our side wakes the receiver, who finds it; the end of the call lets go of all attempts."""
    attempts = Attempts(Kept())
    fanout = attempts.fanout
    fanout.wake()  # with nobody there

    async def receive():
        while fanout.failure is None:
            await fanout.arrival()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(receive)
        await until(lambda: fanout.awaited)
        attempts.decided = True
        fanout.fail(GONE)
    fanout.release()
    assert attempts.let
