"""Random programs on both sides of one connection always end, leak nothing and deliver exactly what was sent."""

import re

import anyio
import pytest

from orbit_net._rpc.client import lifecycle
from orbit_net._rpc.server import runner
from orbit_net._rpc.server.call import ServerStream
from orbit_net.client import ClientStream
from support.seeding import SEED
from support.stream_model import run_programs

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, *(pytest.param(first, marks=pytest.mark.slow) for first in range(10, 100, 10))])
async def test_random_programs_end_without_leaks_or_lost_messages(first, caplog):
    for seed in range(first, first + 10):
        await run_programs(f"{SEED} {seed}")
    logged = [record.getMessage() for record in caplog.records if record.levelname in ("WARNING", "ERROR")]
    assert [line for line in logged if not re.search("waiting for a free stream|within 30 s of leaving", line)] == []


def exit_waits_for_an_endless_response(patch):
    patch.setattr(lifecycle, "_AFTER_BREAK", lifecycle._WAIT)


def exit_after_the_last_reply_waits_briefly(patch):
    for name in ("_AFTER_BREAK", "_AFTER_RECEIVE"):
        patch.setattr(lifecycle, name, lifecycle.ExitRule(2.0))


def dropped_call_is_kept(patch):
    patch.setattr(lifecycle.Finalizer, "hand_over", lambda *_: None)


def streams_share_a_send_queue(patch):
    send = ServerStream.send_message

    async def send_message(self, message):
        while len(message) > 262_144 and self._call_state.stream.crowded:
            await anyio.sleep(0.1)
        await send(self, message)

    patch.setattr(ServerStream, "send_message", send_message)


def send_queues_before_it_waits(patch):
    send = ClientStream.send_message

    async def send_message(self, message, **options):
        await send(self, message, **options)
        await self._wait_for_room()

    patch.setattr(ClientStream, "send_message", send_message)


def cleanup_is_cancelled_again(patch):
    patch.setattr(runner, "Cancellation", lambda _, outer, *__: outer.cancel())


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize(
    ("inject", "symptom"),
    [
        (exit_waits_for_an_endless_response, "TimeoutError"),
        (exit_after_the_last_reply_waits_briefly, "missed the status"),
        (dropped_call_is_kept, "streams|buffers|TimeoutError"),
        (streams_share_a_send_queue, "DEADLINE_EXCEEDED"),
        (send_queues_before_it_waits, "other messages arrived"),
        (cleanup_is_cancelled_again, "cleanup did not finish"),
    ],
)
async def test_random_programs_find_an_injected_bug(inject, symptom, monkeypatch):
    inject(monkeypatch)

    async def search():
        for seed in range(100):
            await run_programs(seed)

    with pytest.raises((AssertionError, TimeoutError, ExceptionGroup)) as caught:
        await search()
    assert re.search(symptom, repr(caught.value))
