"""PostgreSQL with a synchronous standby that is down: what may be read, and how many backends the store uses."""

from contextlib import closing, contextmanager, suppress

import anyio
import pytest

from orbit_net._actors.state.store import CommitFailed, CommitUnknown, Conflict, Record, Write
from orbit_net.errors import OrbitError, SaveInDoubt, StorageError
from orbit_net.node import NodeConfig, OrbitNode
from support.postgres_server import PASSWORD, pgbouncer, replicated
from support.settle import until
from support.state_stores import new_namespace, outcomes, relay, store_of
from support.timeouts import HANG
from support.wallets import Wallet

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once]

HOSTILE = {"client_min_messages": "error", "synchronous_commit": "local", "log_error_verbosity": "terse"}
"""Settings that would hide a cancelled wait, or skip it."""
TIMEOUT = 1


@pytest.fixture
def anyio_backend():
    """Connections are used in threads, so one event loop is enough."""
    return "asyncio"


@pytest.fixture(scope="module")
def servers():
    with replicated(fsync="off", **HOSTILE) as pair:
        yield pair


@pytest.fixture
def primary(servers):
    return servers[0]


@pytest.fixture(params=["direct", "pgbouncer"])
def port(request, primary):
    if request.param == "direct":
        yield primary.port
    else:
        with pgbouncer(primary) as pooler:
            yield pooler


@contextmanager
def outage(servers):
    primary, standby = servers
    standby.kill()
    try:
        yield
    finally:
        standby.start()
        primary.wait_for("SELECT sync_state FROM pg_stat_replication", "sync")


@contextmanager
def operator(server):
    """Yield a function that runs SQL."""
    from pg8000.native import Connection

    connection = Connection("orbit", host="127.0.0.1", port=server.port, database="postgres", password=PASSWORD)
    with closing(connection):
        yield connection.run


def on(url, namespace=None, **state):
    return store_of(namespace or new_namespace(), state={"postgres": url, **state})


async def eventually(request):
    """Repeat a request that may time out."""
    with anyio.fail_after(HANG):
        while True:
            with suppress(OrbitError):
                return await request()
            await anyio.sleep(0.02)


async def end_wait(sql, function):
    waiting = f"SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    await until(lambda: sql(waiting))


@pytest.mark.release
@pytest.mark.parametrize("function", ["pg_cancel_backend", "pg_terminate_backend"])
async def test_record_of_an_unconfirmed_commit_is_read_only_once_the_standby_has_it(servers, primary, port, function):
    async def expect_failure(request):
        with pytest.raises(StorageError, match=r"synchronous standby|timed out"):
            await request()

    url, namespace = primary.url("postgres", port=port), new_namespace()
    async with on(url, namespace, timeout=TIMEOUT) as one, on(url, namespace, timeout=TIMEOUT) as other:
        await eventually(one.prepare)
        await one.commit([Write("A/a", 0, 0, b"1"), Write("A/safe", 0, 0, b"1")])
        with outage(servers), operator(primary) as sql:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(end_wait, sql, function)
                assert await outcomes((one, [Write("A/a", 1, 0, b"2")])) == [CommitUnknown]
            assert (await one.peek("A/a")).data == b"2"
            async with anyio.create_task_group() as tasks:
                for request in (lambda: one.load("A/a"), lambda: other.load("A/a"), lambda: one.scan(limit=5)):
                    tasks.start_soon(expect_failure, request)
            assert await one.load("A/safe") == Record("A/safe", 1, 0, b"1")
            assert await other.load("A/missing") is None
            checks = [Write("A/safe", 1, 0, None)], [Write("A/a", 1, 0, b"3")]
            assert await outcomes(*((one, writes) for writes in checks)) == [[1], Conflict]
        assert await eventually(lambda: other.load("A/a")) == Record("A/a", 2, 0, b"2")


async def test_record_is_confirmed_once_and_only_if_another_node_wrote_it_since_the_last_save(primary):
    async def record(actors):
        confirmed.append(actors)
        return await read_confirmed(actors)

    url, namespace, confirmed = primary.url("postgres"), new_namespace(), []
    async with on(url, namespace) as one, on(url, namespace) as other:
        read_confirmed, one.backend.read_confirmed = one.backend.read_confirmed, record
        with operator(primary) as sql:
            sql("BEGIN; SELECT txid_current()")  # a long transaction must not keep later ones unconfirmed
            await other.commit([Write("A/earlier", 0, 0, b"1")])
            await one.commit([Write("A/own", 0, 0, b"1")])
            await other.commit([Write("A/later", 0, 0, b"1")])
            for actor in ["A/earlier", "A/own", "A/later"] * 2:
                assert await one.load(actor) == Record(actor, 1, 0, b"1")
    assert confirmed == [["A/later"]]


async def test_confirmation_is_not_skipped_while_all_rows_are_locked(primary):
    url, namespace = primary.url("postgres"), new_namespace()
    async with on(url, namespace) as one, on(url, namespace, timeout=TIMEOUT / 2) as other:
        await one.commit([Write("A/a", 0, 0, b"1")])
        await eventually(other.prepare)
        with operator(primary) as sql:
            sql(f"BEGIN; SELECT FROM orbit_actors WHERE namespace = '{namespace}' FOR UPDATE")
            with pytest.raises(StorageError, match="timed out"):
                await other.load("A/a")
            sql("ROLLBACK")
        assert (await eventually(lambda: other.load("A/a"))).data == b"1"


@pytest.mark.release
async def test_retry_is_not_acknowledged_from_a_receipt_that_a_failover_loses():
    def wallet(**options):
        return node.actors.actor(Wallet, "ann", **options)

    with replicated(fsync="off") as (primary, standby):
        url = primary.url("postgres", host=f"127.0.0.1:{standby.port},127.0.0.1")
        sections = {"node": {"name": "a", "listen": "127.0.0.1:0"}, "state": {"postgres": url, "timeout": TIMEOUT}}
        async with OrbitNode(NodeConfig.load(environment={}, **sections)) as node:
            node.register(Wallet)
            assert await eventually(lambda: wallet(idempotency_key="first").deposit(1)) == 1
            standby.kill()
            with pytest.raises(SaveInDoubt):
                await wallet(idempotency_key="order").deposit(100)
            primary.kill()
            primary.start()
            assert primary.sql("SELECT count(*) FROM orbit_actors WHERE data LIKE '%order%'") == "1"
            with pytest.raises(OrbitError):
                await wallet(idempotency_key="order", timeout=2 * TIMEOUT).deposit(100)
            primary.kill()
            standby.start()
            standby.promote()
            assert await eventually(wallet().balance) == 1
            assert await eventually(lambda: wallet(idempotency_key="order").deposit(100)) == 101


@pytest.mark.parametrize("connections", [1, 2])
async def test_standby_outage_leaves_no_backends_behind_and_saves_resume(servers, primary, port, connections):
    async def watch():
        while True:
            counts.extend(sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")[0])
            await anyio.sleep(0.01)

    counts = []
    async with on(primary.url("postgres", port=port), connections=connections, timeout=TIMEOUT / 4) as store:
        await eventually(store.prepare)
        with outage(servers), operator(primary) as sql:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(watch)
                found = [(await outcomes((store, [Write(f"A/{number}", 0, 0, b"1")])))[0] for number in range(4)]
                tasks.cancel_scope.cancel()
        assert CommitUnknown in found
        assert set(found) <= {CommitUnknown, CommitFailed}
        assert 0 < max(counts) <= connections
        assert (await eventually(lambda: store.scan(limit=1))) != []


async def test_backend_that_waits_behind_a_broken_link_is_terminated_before_it_is_replaced(servers, primary, port):
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    async with relay(port) as link:
        async with on(primary.url("postgres", "?sslmode=disable", port=link.port), connections=1) as store:
            await store.prepare()
            with outage(servers), operator(primary) as sql:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(outcomes, (store, [Write("A/a", 0, 0, b"1")]))
                    await until(lambda: sql(waiting) == [[1]])
                    link.reset()
                assert sql(waiting) == [[1]]
                assert (await store.peek("A/a")).data == b"1"
                assert sql(waiting) == [[0]]
            assert await store.commit([Write("A/a", 1, 0, b"2")]) == [2]


async def test_backend_that_another_node_has_left_waiting_is_terminated_after_twice_the_timeout(servers, primary):
    waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    async with relay(primary.port) as link, on(primary.url("postgres", port=link.port)) as gone:
        await gone.prepare()
        with outage(servers), operator(primary) as sql:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(outcomes, (gone, [Write("A/a", 0, 0, b"1")]))
                await until(lambda: sql(waiting))
                link.reset()
            async with on(primary.url("postgres"), timeout=HANG) as patient:
                await patient.prepare()
            await until(lambda: sql(f"{waiting} AND xact_start < now() - interval '0.5 s'"))
            async with on(primary.url("postgres"), timeout=0.25) as store:
                await eventually(store.prepare)
            await until(lambda: not sql(waiting))


async def test_idle_backend_behind_a_black_hole_is_terminated_before_it_is_replaced(primary):
    backends = "SELECT pid FROM pg_stat_activity WHERE application_name = 'holed'"
    async with relay(primary.port) as link:
        url = primary.url("postgres", "?sslmode=disable&application_name=holed", port=link.port)
        async with on(url, connections=1, timeout=TIMEOUT / 2) as store:
            await eventually(store.prepare)
            with operator(primary) as sql:
                before = sql(backends)
                link.at(b"orbit_actors", "black hole")
                with pytest.raises(StorageError, match="timed out"):
                    await store.load("A/a")
                assert await eventually(lambda: store.load("A/a")) is None
                await until(lambda: len(after := sql(backends)) == 1 and after != before)


@pytest.mark.release
async def test_connection_is_not_replaced_while_its_backend_waits_and_cannot_be_terminated(servers, primary):
    database = primary.new_database()
    with operator(primary) as sql:
        sql(f"CREATE ROLE limited LOGIN PASSWORD '{PASSWORD}'")
        sql(f"ALTER DATABASE {database} OWNER TO limited")
        primary.sql("REVOKE EXECUTE ON FUNCTION pg_terminate_backend FROM PUBLIC", database)
        async with relay(primary.port) as link:
            async with on(primary.url(database, "?user=limited", port=link.port), connections=1) as store:
                await store.prepare()
                with outage(servers):
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(outcomes, (store, [Write("A/a", 0, 0, b"1")]))
                        await until(lambda: sql("SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))
                        link.reset()
                    with pytest.raises(CommitFailed, match="pg_terminate_backend is not permitted"):
                        await store.commit([Write("A/b", 0, 0, b"1")])
                assert (await eventually(lambda: store.load("A/a"))).data == b"1"
