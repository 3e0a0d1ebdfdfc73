"""A dead replica's locks are released although other replicas are cut off from the log, or live only briefly."""

from contextlib import AsyncExitStack, asynccontextmanager
from itertools import cycle

import pytest

from orbit_net._transports.transactions.sending.grpc_transport import ask_coordinator
from orbit_net._transports.transactions.sending.replica_calls import _Search
from orbit_net.server import Server
from orbit_net.transactions import QueryStatus, StateKind
from support.by_hand import APP
from support.shared_log import eventually, no_replicas
from support.tcp_link import tcp_link

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.posix("PostgreSQL is stopped by a signal")]


@asynccontextmanager
async def balanced(shop, *replicas):
    """Give the new connections at the replicas' address to each of these in turn."""
    async with AsyncExitStack() as stack:
        servers = cycle([await stack.enter_async_context(Server([node.service])) for node in replicas])
        shop.world.network.serve("app:1", lambda stream: next(servers).serve_stream(stream))
        yield


async def query(shop):
    """Return what a participant learns about the last transfer."""
    reply = await ask_coordinator(shop.world.nodes["b"].sender, APP, QueryStatus(shop.id))
    return reply.state.kind


@pytest.mark.parametrize("fault", ["cut off", "closed"])
async def test_participants_leave_a_replica_that_knows_no_outcome_for_one_that_does(url, server, database, fault):
    async with tcp_link(server.port) as link, no_replicas(url) as shop:
        shop.one, shop.other = await shop.start(), await shop.start()
        useless = await shop.start(server.url("postgres", port=link.port))
        async with balanced(shop, useless, useless, useless, shop.other):
            await shop.stall(has_written=False)  # both participants are now connected to the first
            await (link.refuse() if fault == "cut off" else useless.aclose())
            await eventually(lambda: not useless.coordinator.serving)
            await shop.fence(database)
            assert await shop.balances() == (100, 100)


async def test_replica_that_is_cut_off_does_not_keep_the_queries_for_its_own_transaction(url, server, database):
    async with tcp_link(server.port) as link, no_replicas(url) as shop:
        shop.one, shop.other = await shop.start(server.url("postgres", port=link.port)), await shop.start()
        async with balanced(shop, shop.one, shop.one, shop.other):
            await shop.stall(has_written=False)
            await link.refuse()
            shop.resume()  # it cannot know whether that round was written
            await shop.fence(database)
            assert await shop.balances() == (100, 100)


async def test_participant_opens_few_connections_while_all_replicas_are_cut_off(url, server, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.transactions.sending.replica_calls._FIRST_PAUSE", 1_000)
    async with tcp_link(server.port) as link, no_replicas(url) as shop:
        node = await shop.start(server.url("postgres", port=link.port), listens=True)
        await shop.transfer(await shop.start())
        await link.refuse()
        await eventually(lambda: not node.coordinator.serving)
        before = shop.world.network.connects.count("app:1")
        assert {await query(shop) for _ in range(30)} == {StateKind.PREPARING}
        assert shop.world.network.connects.count("app:1") - before == 6
        await link.restore()
        await eventually(lambda: node.coordinator.serving)
        assert (await query(shop)).commits


def test_changes_of_the_connection_back_off_to_one_in_five_seconds():
    search, changes = _Search(), []
    for now in range(20):
        while search.may_change(now):
            changes.append(now)
    assert changes == [0] * 6 + [1, 3, 7, 12, 17]


@pytest.mark.parametrize(("silence", "is_fenced"), [(1, False), (9, True)])
async def test_replica_that_has_just_started_fences_a_slot_that_has_long_been_silent(
    server, database, silence, is_fenced
):
    """It has the real timers, and is closed after its first round."""
    async with no_replicas(server.url("postgres")) as shop:
        shop.one = await shop.start(listens=True)
        await shop.stall(has_written=False)
        database.run(f"UPDATE orbit_slots SET seen = now() - interval '{silence} s'")
        await (await shop.start()).aclose()
        assert database.run(f"SELECT is_held FROM orbit_slots WHERE log_id = {shop.id.log_id}") == [[not is_fenced]]
        assert (await shop.wake() is StateKind.COMMITTED) != is_fenced
