"""Any replica reports any transaction, and all agree on its outcome when one of them stalls or loses a response."""

from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.transactions.convert import TransactionIdConverter, TransactionStateConverter
from orbit_net._transports.transactions.sending.grpc_transport import ask_coordinator
from orbit_net._transports.transactions.serving.authorization import SharedIdDetector
from orbit_net._transports.transactions.transport import coordinator_of
from orbit_net.errors import TransactionAborted, TransactionInDoubt, TransactionRefused
from orbit_net.proto.orbit.transactions import TransactionStatusRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.server import Server
from orbit_net.transactions import MemoryVoteLog, PostgresParticipant, QueryStatus, StateKind
from support.by_hand import APP, CHECKING, SAVINGS, actor
from support.postgres_server import pgbouncer
from support.shared_log import ASKING, connect, eventually, no_replicas, retain, two_replicas
from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.posix("PostgreSQL is stopped by a signal")]

STOCK = actor("app", "lamp")


async def status(shop):
    """Return what GetTransactionStatus at the replicas' address reports for the last transfer, or None."""
    request = TransactionStatusRequest(transaction_id=TransactionIdConverter.to_proto(shop.id))
    channel = await shop.world.nodes["b"].sender.pool.get_connection("app:1")
    response = await TransactionServiceStub(channel).get_transaction_status(request)
    return TransactionStateConverter.from_proto(response.state).kind if response.found else None


def add(cursor, operation):
    cursor.execute("UPDATE stock SET amount = amount + %s", [operation.operation_data])


def stock_in(database, url):
    database.run("CREATE TABLE stock AS SELECT 100 AS amount")
    return PostgresParticipant(url, add)


@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_any_replica_reports_any_transaction(url, anyio_backend):
    async with two_replicas(url) as shop:
        assert await shop.transfer(shop.one) is StateKind.COMMITTED
        await shop.reports(StateKind.COMMITTED)
        assert await status(shop) is StateKind.COMMITTED

        shop.id = begun = await shop.one.coordinator.begin_transaction()
        assert await shop.state(shop.other) is await status(shop) is StateKind.PREPARING
        await shop.one.coordinator.abort_transaction(begun)
        await shop.reports(StateKind.ABORTED)
        assert await status(shop) is StateKind.ABORTED

        for log_id in (7, begun.log_id + 9, 2**64 - 1):
            for number in (1, begun.number, 2**63 - 1, 2**64 - 1):
                shop.id = replace(begun, log_id=log_id, number=number)
                assert await shop.state(shop.other) is StateKind.UNKNOWN
        assert await status(shop) is None


async def test_queries_abort_nothing(url):
    async with two_replicas(url) as shop:
        await shop.stall(has_written=False)
        for _ in range(10):
            reply = await shop.world.nodes["b"].sender.send_message(coordinator_of(APP), QueryStatus(shop.id), node=APP)
            assert reply.state.kind is StateKind.PREPARING
        assert await shop.wake() is StateKind.COMMITTED


async def test_query_that_reaches_a_frozen_replica_is_repeated_on_a_new_connection(url, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.transactions.sending.replica_calls._TIMEOUTS", (0.05, HANG))
    async with no_replicas(url) as shop:
        node = await shop.start()
        async with Server([node.service]) as server:

            async def frozen(stream):
                shop.world.network.serve("app:1", server.serve_stream)
                async with stream:
                    await anyio.sleep_forever()

            shop.world.network.serve("app:1", frozen)
            query = QueryStatus(await node.coordinator.begin_transaction())
            reply = await ask_coordinator(shop.world.nodes["b"].sender, APP, query)
            assert reply.state.kind is StateKind.PREPARING


@pytest.mark.parametrize("loses_response", [False, True])
@pytest.mark.parametrize("is_slot_taken", [False, True])
async def test_fenced_replica_cannot_commit_what_was_reported_as_aborted(url, database, loses_response, is_slot_taken):
    async with two_replicas(url) as shop:
        await shop.stall(has_written=False, loses_response=loses_response)
        await shop.fence(database)
        assert await shop.state(shop.other) is StateKind.ABORTED
        assert await shop.balances() == (100, 100)
        if is_slot_taken:
            await shop.take_slot(database)

        error = await shop.wake()
        assert isinstance(error, TransactionAborted)
        assert error.retryable
        assert await shop.state(shop.other) is StateKind.ABORTED
        assert await shop.transfer(shop.one) is StateKind.COMMITTED
        assert await shop.balances() == (99, 101)


async def test_transaction_that_was_open_during_a_fence_aborts_as_retryable(url, database):
    """The participants have not yet verified the replica, and its peer reports the transaction as aborted."""
    async with two_replicas(url) as shop:
        with pytest.raises(TransactionAborted) as raised:
            async with shop.one.coordinator.transaction() as transaction:
                await transaction.add_operation(CHECKING, "add", -1)
                slot = transaction.id.log_id
                fence = "is_held = false, floor = (floor >> 40) + 1 << 40"
                database.run(f"UPDATE orbit_slots SET {fence} WHERE log_id = {slot}")
                await eventually(lambda: shop.one.coordinator._engine._core.log_id != slot)
        assert raised.value.retryable, raised.value


@pytest.mark.parametrize("has_written", [False, True])
async def test_round_with_a_lost_response_is_repeated(url, has_written):
    async with two_replicas(url) as shop:
        await shop.stall(has_written=has_written, loses_response=True)
        assert await shop.wake() is StateKind.COMMITTED
        assert await shop.balances() == (99, 101)


@pytest.mark.parametrize("loses_response", [False, True])
@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_survivor_finishes_a_commit_and_its_owner_learns_that(url, database, loses_response, anyio_backend):
    async with two_replicas(url) as shop:
        await shop.stall(has_written=True, loses_response=loses_response)
        await shop.fence(database)
        await shop.reports(StateKind.COMMITTED)
        assert await shop.balances() == (99, 101)
        assert await shop.wake() is StateKind.COMMITTED
        assert await shop.balances() == (99, 101)


async def test_commit_that_was_finished_and_pruned_meanwhile_is_in_doubt_and_not_aborted(url, database, monkeypatch):
    retain(monkeypatch, 0)
    async with two_replicas(url) as shop:
        await shop.stall(has_written=True, loses_response=True)
        await shop.fence(database)
        await shop.take_slot(database)
        await eventually(lambda: not database.run("TABLE orbit_decisions"))
        assert isinstance(await shop.wake(), TransactionInDoubt)
        assert await shop.balances() == (99, 101)
        assert await shop.transfer(shop.one) is StateKind.COMMITTED


async def test_refused_commit_is_listed_and_forgotten_on_any_replica(url):
    async with two_replicas(url) as shop:
        await shop.stall(has_written=False)
        await shop.world.restart("c", votes=MemoryVoteLog(), participant_config=ASKING)
        assert "not committed on every participant" in str(await shop.wake())
        await eventually(lambda: shop.other.coordinator.refused_commits == [shop.id])
        late = await shop.start()
        assert late.coordinator.refused_commits == [shop.id]
        state = await late.coordinator.get_transaction_state(shop.id)
        assert state.kind is StateKind.FAILED
        assert str(SAVINGS) in state.details

        await late.coordinator.forget(str(shop.id))
        for node in (late, shop.one, shop.other):
            await eventually(lambda node=node: not node.coordinator.refused_commits)
            assert await shop.state(node) is StateKind.COMMITTED
        with pytest.raises(TransactionRefused, match="not among the refused commits"):
            await shop.one.coordinator.forget(shop.id)


@pytest.mark.parametrize(("has_written", "amount"), [(False, 100), (True, 99)])
async def test_survivor_finishes_what_another_replica_has_prepared_in_their_database(
    url, database, monkeypatch, has_written, amount
):
    recovery = "orbit_net._transports.transactions.serving.recovery"
    monkeypatch.setattr(f"{recovery}._SCAN_INTERVAL", 0.05)
    monkeypatch.setattr(f"{recovery}._TICK", 0.02)
    monkeypatch.setattr("orbit_net._transports.transactions.postgres.database._YOUNG", 0.0)
    monkeypatch.setattr("orbit_net._transports.transactions.serving.branches.SHARED_QUERY_INTERVAL", 0.05)
    async with two_replicas(url, hosts=stock_in(database, url)) as shop:
        await shop.stall({STOCK: -1, SAVINGS: 1}, has_written=has_written)
        assert database.run("TABLE pg_prepared_xacts")
        await shop.fence(database)
        await eventually(lambda: not database.run("TABLE pg_prepared_xacts"))
        assert database.run("TABLE stock") == [[amount]]
        assert await shop.balances() == (100, 200 - amount)
        assert (await shop.wake() is StateKind.COMMITTED) == has_written


async def test_replicas_on_one_hot_row_do_not_deadlock(url, database):
    """Without retries, a deadlock between the database and the other participants would abort a transfer."""
    database.run("CREATE TABLE stock AS SELECT 100 AS amount")

    async def transfer_often(node, actors):
        for _ in range(5):
            async with node.coordinator.transaction() as transaction:
                for each in actors:
                    await transaction.add_operation(each, "add", -1)

    async with two_replicas(url, hosts=PostgresParticipant(url, add, lock_timeout=30)) as shop:
        await eventually(lambda: shop.one.coordinator._engine._core.has_peers)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(transfer_often, shop.one, [STOCK, CHECKING, SAVINGS])
            tasks.start_soon(transfer_often, shop.other, [SAVINGS, CHECKING, STOCK])
        assert await shop.balances() == (90, 90)
        assert database.run("TABLE stock") == [[90]]


@pytest.mark.parametrize("amount", [-1, -1_000])
async def test_beside_other_replicas_actors_are_prepared_in_the_order_of_their_names(url, amount):
    actors = [actor(node, key) for node in "bc" for key in "xy"]
    async with two_replicas(url) as shop:
        prepared, apply = [], shop.world.account.apply

        def recording(state, operation):
            prepared.append(operation.target_actor)
            return apply(state, operation)

        shop.world.account.apply = recording
        await shop.transfer(shop.other, dict.fromkeys(reversed(actors), -1) | {actors[-1]: amount})
        await shop.balances()
        assert prepared == actors
        assert {shop.world.balance(each) for each in actors} == {99 if amount == -1 else 100}


@pytest.mark.release
@pytest.mark.parametrize(("anyio_backend", "encoding"), [("asyncio", "UTF8"), ("trio", "LATIN1")])
async def test_any_actor_key_survives_the_log(url, server, encoding, anyio_backend):
    name = server.new_database(f"ENCODING {encoding} TEMPLATE template0")
    odd = actor("b", "\0 ' \\' \" $1 {0} %s é \N{SNOWMAN} \N{GRINNING FACE}")
    async with two_replicas(server.url(name)) as shop:
        await shop.stall({odd: 1}, has_written=True)
        with connect(server, name) as database:
            await shop.fence(database)
        await shop.reports(StateKind.COMMITTED)
        assert shop.world.balance(odd) == 101


async def test_replicas_work_through_pgbouncer(url, server, database):
    with pgbouncer(server) as port:
        async with two_replicas(server.url("postgres", port=port)) as shop:
            assert await shop.transfer(shop.other) is StateKind.COMMITTED
            await shop.stall(has_written=True, loses_response=True)
            await shop.fence(database)
            await shop.reports(StateKind.COMMITTED)
            assert await shop.wake() is StateKind.COMMITTED
            assert await shop.balances() == (98, 102)


async def test_replicas_are_not_taken_for_two_coordinators_with_one_id(url, caplog):
    async with two_replicas(url) as shop:
        detector = SharedIdDetector()
        for node in (shop.one, shop.other) * 2:
            detector.observe(await node.coordinator.begin_transaction())
    assert "alternate" not in caplog.text
