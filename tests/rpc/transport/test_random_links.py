"""Windows and timers together, on links and with loads that are drawn from a seed. Times are virtual."""

import math
import os
from random import Random

import anyio
import pytest

from orbit_net.client import ChannelSettings, KeepaliveSettings
from orbit_net.errors import RpcError
from orbit_net.server import ServerKeepaliveSettings, ServerSettings
from orbit_net.status import Status
from support.echo import Echo
from support.slow_link import SlowLink, linked
from support.wirechecks import assert_sound

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("virtual_time")]

SEEDS = range(int(os.environ.get("TEST_ORBIT_NET_LINKS", "10")))
WINDOW, SEND_QUEUE, GROWTH = 262_144, 65_536, 104 * 2**20
"""The bounds of docs/reference/limits.md."""


def between(random, low, high):
    """Draw from a logarithmic scale."""
    return low * (high / low) ** random.random()


class Transfer:
    """Numbered messages in one direction. From the message ``slow_from`` on, the reader pauses after each."""

    def __init__(self, random, link):
        total = min(link.rate * between(random, 1, 100), 6e6)
        self.size = int(min(between(random, total / 300, total), 4e6))
        self.count = int(total / self.size)
        self.is_upload = random.random() < 0.5
        self.pause = random.choice([0, between(random, 0.001, 20)])
        self.slow_from = random.choice([0, random.randrange(self.count)])
        self.sent = self.read = 0
        self.started, self.served = anyio.Event(), anyio.Event()
        # A reader that takes over a round trip for each message never keeps up.
        is_slow = not self.slow_from and self.pause > 2 * (link.rtt + link.queue + 2 * WINDOW / link.rate)
        self.may_grow = not is_slow

    def message(self, number):
        return bytes([number % 256]) * self.size

    @property
    def excess(self):
        """The bytes between the two applications, beyond what fixed windows allow."""
        return max(0, (self.sent - self.read - 2) * self.size - WINDOW - SEND_QUEUE)


class Scenario(Echo):
    """Both ends of a few concurrent transfers."""

    def __init__(self, seed, *, needs_keepalive=False):
        random = self.random = Random(seed)
        self.link = SlowLink(between(random, 0.001, 0.3), between(random, 0.064, 1_000), between(random, 0.01, 3))
        self.transfers = [Transfer(random, self.link) for _ in range(random.randint(1, 4))]
        self.time, self.timeout = random.uniform(10, 30), random.uniform(5, 20)
        client, server = (self.time if needs_keepalive or random.random() < 0.5 else None for _ in range(2))
        self.connections = []
        self.settings = {
            "settings": ServerSettings(keepalive=ServerKeepaliveSettings(server, self.timeout, min_ping_interval=9)),
            "channel_settings": ChannelSettings(
                keepalive=KeepaliveSettings(client, self.timeout), authenticate=self.keep
            ),
        }

    async def keep(self, connection):
        self.connections.append(connection)

    async def chat(self, stream):
        transfer = self.transfers[int(await stream.recv_message())]
        transfer.started.set()
        try:
            await (self.read if transfer.is_upload else self.write)(transfer, stream)
        finally:
            transfer.served.set()

    async def call(self, stub, transfer):
        async with stub.chat() as stream:
            await stream.send_message(b"%d" % self.transfers.index(transfer))
            if transfer.is_upload:
                await self.write(transfer, stream)
            await stream.end()
            await self.read(transfer, stream)

    async def write(self, transfer, stream):
        while transfer.sent < transfer.count:
            await stream.send_message(transfer.message(transfer.sent))
            transfer.sent += 1
            bound = GROWTH if any(each.may_grow or each.served.is_set() for each in self.transfers) else 0
            assert sum(each.excess for each in self.transfers) <= bound

    async def read(self, transfer, stream):
        async for message in stream:
            assert message == transfer.message(transfer.read)
            assert_sound(self.connections[0].wire)
            transfer.read += 1
            if transfer.pause and transfer.read > transfer.slow_from:
                await anyio.sleep(transfer.pause)

    async def under_way(self):
        """Wait until a random moment of the transfers."""
        for transfer in self.transfers:
            await transfer.started.wait()
        await anyio.sleep(self.random.uniform(0, min(10, 4e6 / self.link.rate)))


@pytest.mark.parametrize("seed", SEEDS)
async def test_every_moving_transfer_completes_within_the_memory_bound(seed):
    scenario = Scenario(seed)
    async with linked(scenario.link, scenario, **scenario.settings) as (server, _, stub):
        with anyio.fail_after(10_000):
            async with anyio.create_task_group() as tasks:
                for transfer in scenario.transfers:
                    tasks.start_soon(scenario.call, stub, transfer)
                if scenario.random.random() < 0.5:
                    await scenario.under_way()
                    await server.drain(math.inf)
    assert [each.read for each in scenario.transfers] == [each.count for each in scenario.transfers]
    assert len(scenario.connections) == 1


@pytest.mark.parametrize("seed", SEEDS)
async def test_both_ends_notice_a_cut_link_within_their_keepalive_times(seed):
    scenario = Scenario(f"cut {seed}", needs_keepalive=True)

    async def call(transfer):
        transfer.count = math.inf
        with pytest.raises(RpcError) as failure:
            await scenario.call(stub, transfer)
        assert failure.value.status is Status.UNAVAILABLE

    async with (
        linked(scenario.link, scenario, **scenario.settings) as (server, _, stub),
        anyio.create_task_group() as tasks,
    ):
        for transfer in scenario.transfers:
            tasks.start_soon(call, transfer)
        await scenario.under_way()
        if scenario.random.random() < 0.5:
            tasks.start_soon(server.drain, math.inf)
        assert scenario.connections[0].lives
        scenario.link.silence()
        await anyio.sleep(scenario.time + scenario.timeout + 1)
        assert not scenario.connections[0].lives
        assert all(transfer.served.is_set() for transfer in scenario.transfers)
