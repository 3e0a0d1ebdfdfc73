"""Observer events of calls under random failures."""

from random import Random

import anyio
import pytest
from anyio.lowlevel import checkpoint
from grpclib.exceptions import GRPCError

from orbit_net.client import BackoffPolicy, ChannelSettings
from orbit_net.observe import AttemptStarted, CallEnded
from orbit_net.status import Status
from support.echo import Echo
from support.event_recorder import Witness, check_events
from support.memory import in_memory
from support.settle import stand_still

pytestmark = [pytest.mark.slow, pytest.mark.anyio]

CALLS = 60
TURN = 0.0005
"""Seconds of virtual time: timers are to fire amid the calls, not only when all of them wait."""
CODES = ["UNAVAILABLE", "ABORTED"]
CONFIG = {
    "methodConfig": [
        {
            "name": [{"service": "test.Echo", "method": "Unary"}],
            "retryPolicy": {
                "maxAttempts": 4,
                "initialBackoff": "0.001s",
                "maxBackoff": "0.002s",
                "backoffMultiplier": 1,
                "retryableStatusCodes": CODES,
            },
        },
        {
            "name": [{"service": "test.Echo", "method": "Sum"}],
            "hedgingPolicy": {"maxAttempts": 3, "hedgingDelay": "0.001s", "nonFatalStatusCodes": CODES},
        },
    ]
}


class Moody(Echo):
    """Fails, waits or answers as ``random`` has it."""

    def __init__(self, random):
        self.random = random

    async def _mood(self):
        for _ in range(self.random.choice((0, 0, 1, 20))):
            await checkpoint()
        if self.random.random() < 0.4:
            raise GRPCError(self.random.choice((Status.UNAVAILABLE, Status.ABORTED, Status.NOT_FOUND)), "a mood")

    async def unary(self, request):
        await self._mood()
        return await super().unary(request)

    async def sum(self, requests):
        await self._mood()
        return await super().sum(requests)

    async def count(self, request):
        for number in range(int(request)):
            await self._mood()
            yield b"%d" % number


async def one(stub, random):
    """Make a call of any kind, and end it in any way."""
    patience = random.choice((0, 1, 3, 10, 1_000, 1_000, 1_000))
    options = {"timeout": random.choice((None, None, 0, 0.001, 1))}
    with anyio.CancelScope() as scope:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_give_up, scope, patience)
            try:
                match random.randrange(5):
                    case 0 | 1:
                        await stub.unary(b"x" * random.randrange(200), **options)
                    case 2:
                        await stub.sum([b"1"] * random.randrange(5), **options)
                    case 3:
                        async for _ in stub.count(b"5", **options):
                            if random.random() < 0.2:
                                break
                    case 4:
                        async with stub.chat(**options) as call:
                            for _ in range(random.randrange(4)):
                                await call.send_message(b"x")
                                await call.recv_message()
            except GRPCError:
                pass
            tasks.cancel_scope.cancel()


async def _give_up(scope, patience):
    for _ in range(patience):
        await checkpoint()
    if patience < 1_000:
        scope.cancel()


async def _disturb(channel, random, rounds):
    """Cut connections now and then, with whatever is under way on them; and let each turn take its time."""
    for _ in range(rounds):
        for _ in range(random.randrange(200)):
            stand_still(TURN)
            await checkpoint()
        for connection in channel.subchannel.connections:
            connection.close("cut by the test")


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.usefixtures("virtual_time")
async def test_every_started_call_emits_one_end_event_under_random_failures(seed):
    """Over retries, hedges, refusals, deadlines, cancellations and lost connections; the attempts add up."""
    print("seed", seed)
    random = Random(seed)
    settings = ChannelSettings(backoff=BackoffPolicy(initial=0.001, maximum=0.002))
    async with in_memory(Moody(random), channel_settings=settings, service_config=CONFIG) as (server, channel, stub):
        with Witness() as witness:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_disturb, channel, random, 5)
                for _ in range(CALLS):
                    tasks.start_soon(one, stub, Random(random.random()))
            await check_events(witness, server, channel)
    ends = witness.of(CallEnded, side="client")
    assert len(ends) > CALLS / 2
    assert len({end.status for end in ends}) > 2
    assert any(event.previous_attempts for event in witness.of(AttemptStarted))
