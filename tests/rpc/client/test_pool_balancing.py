"""A pool whose endpoint has several addresses: the policy chooses among them for each call."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net.client import ConnectionPool, LeastRequest, RoundRobin, TransportConfig, WeightedRoundRobin
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions import TransactionMessageResponse
from orbit_net.proto.orbit.transactions.services import TransactionServiceBase
from orbit_net.server import Server
from orbit_net.transactions import Commit, GrpcTransactionMessageSender, TransactionId, TransactionNode
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG
from support.settle import until

pytestmark = pytest.mark.anyio

HERE = NodeId("here")


class Counting(Echo):
    """Counts its calls; those of ``b"wait"`` end with the test's gate."""

    gate: anyio.Event

    def __init__(self):
        self.calls = 0
        self.open = 0

    async def unary(self, request):
        self.calls += 1
        self.open += 1
        try:
            if request == b"wait":
                await self.gate.wait()
        finally:
            self.open -= 1
        return request


class Willing(TransactionServiceBase):
    """Takes every message, and counts."""

    def __init__(self):
        self.calls = 0

    async def send_transaction_message(self, request):
        self.calls += 1
        return TransactionMessageResponse(success=True)


@asynccontextmanager
async def addresses(*services, weights=(), **options):
    """Give the target that stands for a server of each of ``services``."""
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            found = []
            for number, service in enumerate(services):
                server = await stack.enter_async_context(Server([service], **options))
                [address] = await server.listen("127.0.0.1:0")
                found.append(f"{address};weight={weights[number]}" if weights else address)
            yield "static:" + ",".join(found)


async def ready(channel, number):
    """Wait until so many addresses of a channel are connected."""
    await until(lambda: sum(one.connection is not None for one in channel.transport.subchannels) == number)


async def warm(pool, target, number):
    """Return a stub whose endpoint has all its addresses connected."""
    stub = EchoStub(await pool.get_connection(target))
    await stub.unary(b"x")
    [channel] = pool.channels
    await ready(channel, number)
    return stub


async def test_by_default_the_first():
    """All calls go to the first address that answers."""
    one, two = Counting(), Counting()
    async with addresses(one, two, codec=RawCodec()) as target, ConnectionPool(codec=RawCodec()) as pool:
        stub = EchoStub(await pool.get_connection(target))
        for _ in range(20):
            await stub.unary(b"x")
        assert (one.calls, two.calls) == (20, 0)


async def test_weighted_round_robin():
    """The weights of the addresses say who gets how many calls."""
    one, two = Counting(), Counting()
    options = {"codec": RawCodec(), "balancing": WeightedRoundRobin()}
    async with addresses(one, two, weights=(3, 1), codec=RawCodec()) as target, ConnectionPool(**options) as pool:
        stub = await warm(pool, target, 2)
        one.calls = two.calls = 0
        for _ in range(80):
            await stub.unary(b"x")
        assert (one.calls, two.calls) == (pytest.approx(60, abs=2), pytest.approx(20, abs=2))
        assert (await pool.get_stats()).total_errors == 0


async def test_least_connections():
    """Calls that stay open fill the addresses evenly, and one that is busy gets none while another one is free."""
    services = [Counting(), Counting()]
    Counting.gate = anyio.Event()
    options = {"codec": RawCodec(), "balancing": LeastRequest(choices=10)}
    async with addresses(*services, codec=RawCodec()) as target, ConnectionPool(**options) as pool:
        stub = await warm(pool, target, 2)
        async with anyio.create_task_group() as tasks:
            for number in range(1, 9):
                tasks.start_soon(stub.unary, b"wait")
                await until(lambda number=number: sum(service.open for service in services) == number)
                assert max(one.open for one in services) - min(one.open for one in services) <= 1
            Counting.gate.set()


async def test_the_addresses_of_a_node():
    """A sender with a policy spreads its messages over the addresses of a node."""

    class Several(StaticNodeResolver):
        async def resolve_node(self, node_id):
            return target

    one, two = Willing(), Willing()
    actor = AddressableReference("Account", StringKey("1"))
    resolver = Several([NodeInfo(NodeId("there"), "there", 1, NodeCapabilities(("Account",)))])
    async with (
        addresses(one, two) as target,
        GrpcTransactionMessageSender(HERE, resolver, TransportConfig(), balancing=RoundRobin()) as sender,
    ):
        await sender.send_message(actor, Commit(TransactionId.generate(HERE)))
        [channel] = sender.pool.channels
        await ready(channel, 2)
        one.calls = two.calls = 0
        for _ in range(20):
            await sender.send_message(actor, Commit(TransactionId.generate(HERE)))
        assert (one.calls, two.calls) == (10, 10)


def test_what_is_no_policy():
    """It is refused where it is given; so is one beside a pool, which has its own."""
    resolver = StaticNodeResolver([])
    for make in (ConnectionPool, lambda **options: GrpcTransactionMessageSender(HERE, resolver, **options)):
        with pytest.raises(ConfigurationError, match="balancing is 'round_robin'"):
            make(balancing="round_robin")
    with pytest.raises(ConfigurationError, match="not both"):
        GrpcTransactionMessageSender(HERE, resolver, pool=ConnectionPool(), balancing=RoundRobin())
    assert TransactionNode(HERE, resolver, balancing=RoundRobin()).sender.pool.balancing == RoundRobin()
