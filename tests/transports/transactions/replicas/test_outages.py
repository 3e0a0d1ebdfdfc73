"""The database is unreachable, loses its standby, or has gone back in time."""

import logging
import re
from threading import Event

import anyio
import pytest

from orbit_net._transports.transactions.transport import coordinator_of
from orbit_net.errors import StorageError, TransactionAborted, TransactionInDoubt
from orbit_net.proto.orbit.transactions import HealthCheckRequest, HealthCheckResponseStatus
from orbit_net.transactions import QueryStatus, StateKind
from support.by_hand import APP, CHECKING, SAVINGS
from support.postgres_server import postgres, replicated
from support.shared_log import connect, eventually, no_replicas, sweep_often, two_replicas
from support.tcp_link import tcp_link
from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.posix("PostgreSQL is stopped by a signal")]

one_loop = pytest.mark.parametrize("anyio_backend", ["asyncio"])
"""For the tests that start servers of their own."""


async def health(node):
    return (await node.service.transaction_health_check(HealthCheckRequest())).status


async def transfer_with_retries(node):
    await node.coordinator.transact([(CHECKING, "add", -1), (SAVINGS, "add", 1)], within=HANG)


def warnings_in(caplog):
    return [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize(("anyio_backend", "fault"), [("asyncio", "refuse"), ("trio", "silence")])
async def test_outage_shows_in_health_and_in_one_warning_and_stops_nothing(
    url, server, caplog, monkeypatch, fault, anyio_backend
):
    has_stopped = anyio.Event()

    async def watch(node):
        await node.wait_stopped()
        has_stopped.set()

    async with tcp_link(server.port) as link, no_replicas(url, participant_config=None) as shop:
        shop.other = await shop.start()
        node = await shop.start(server.url("postgres", port=link.port), listens=True)
        shop.world.tasks.start_soon(watch, node)
        await shop.transfer(shop.other)
        log = node.coordinator._engine._shared_log
        with monkeypatch.context() as patch:
            patch.setattr(log._backends._connector, "_connect_timeout", 0.1)
            await getattr(link, fault)()
            if fault == "silence":
                log._connection.socket.shutdown(0)  # as if its timeout had passed
            await eventually(lambda: not node.coordinator.serving)
            assert await health(node) is HealthCheckResponseStatus.NOT_SERVING

            with pytest.raises(TransactionInDoubt, match="unreachable"):
                await shop.state(node)
            sender = shop.world.nodes["b"].sender
            reply = await sender.send_message(coordinator_of(APP), QueryStatus(shop.id), node=APP)
            assert reply.state.kind is StateKind.PREPARING
            error = await shop.transfer(node)
            assert isinstance(error, TransactionAborted)
            assert error.retryable
            assert await shop.balances() == (99, 101)

            ended = len(node.coordinator._engine._core.ended)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(transfer_with_retries, node)
                await eventually(lambda: len(node.coordinator._engine._core.ended) > ended)
                patch.undo()
                await link.restore()
        assert await shop.balances() == (98, 102)
        assert await health(node) is HealthCheckResponseStatus.SERVING
        assert not has_stopped.is_set()
    [warning] = warnings_in(caplog)
    assert "shared log is unreachable" in warning.getMessage()
    assert not warning.exc_info
    assert "s3cret" not in caplog.text


async def test_database_that_connects_but_fails_each_round_leaves_no_new_transaction_in_doubt(url, database):
    async with two_replicas(url) as shop:
        database.run("ALTER TABLE orbit_slots ADD CONSTRAINT disk_full CHECK (false) NOT VALID")
        await eventually(lambda: not shop.one.coordinator.serving)
        with anyio.fail_after(HANG / 10):
            for _ in range(3):
                error = await shop.transfer(shop.one)
                assert isinstance(error, TransactionAborted)
                assert error.retryable
        assert await shop.balances() == (100, 100)
        database.run("ALTER TABLE orbit_slots DROP CONSTRAINT disk_full")
        await transfer_with_retries(shop.one)


async def test_replica_that_stops_in_the_middle_of_a_request_holds_no_lock(url, database, monkeypatch):
    """A machine can fail between two packets. PostgreSQL has no timeout for the rest of a pipeline."""
    is_cut, has_ended = Event(), Event()

    class CuttingSocket:
        def __init__(self, socket):
            self._socket = socket

        def sendall(self, data):
            self._socket.sendall(data[: data.rindex(b"COMMIT")])
            is_cut.set()
            has_ended.wait(HANG)
            raise ConnectionError("the link is down")

        def __getattr__(self, name):
            return getattr(self._socket, name)

    async with two_replicas(url) as shop:
        await shop.stall(has_written=False)
        connection = shop.one.coordinator._engine._shared_log._connection
        connection.socket = CuttingSocket(connection.socket)
        try:
            shop.resume()
            await eventually(is_cut.is_set)
            await shop.state(shop.other)  # time for the server to execute what it has
            database.run("SET lock_timeout = '5s'")
            await shop.fence(database)
            assert await shop.balances() == (100, 100)
        finally:
            has_ended.set()
        assert isinstance(await shop.wake(), TransactionAborted)


@pytest.mark.release
@one_loop
async def test_commit_that_the_synchronous_standby_lacks_is_not_reported(monkeypatch, anyio_backend):
    sweep_often(monkeypatch)
    cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    with replicated(fsync="off") as (primary, standby), connect(primary) as database:
        async with two_replicas(primary.url("postgres")) as shop:

            async def cancel_waits():  # that makes each commit visible on the primary
                while True:
                    database.run(cancel)
                    await anyio.sleep(0.01)

            await shop.stall(has_written=False)
            standby.kill()
            shop.resume()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(cancel_waits)
                await eventually(lambda: database.run("TABLE orbit_decisions"))
                with pytest.raises(TransactionInDoubt):
                    await shop.state(shop.other)
                assert (shop.result, shop.world.in_doubt()) == (None, 2)
                tasks.cancel_scope.cancel()
            standby.start()
            assert await shop.wake() is StateKind.COMMITTED
            assert await shop.balances() == (99, 101)


@one_loop
async def test_commit_that_a_read_only_database_rejects_aborts_and_keeps_no_lock(url, database, anyio_backend):
    async with two_replicas(url) as shop:
        await shop.stall(has_written=False)
        log = shop.one.coordinator._engine._shared_log
        database.run("ALTER DATABASE postgres SET default_transaction_read_only = on")
        try:
            log._disconnect()
            log._connect()
            error = await shop.wake()
        finally:
            database.run("ALTER DATABASE postgres RESET default_transaction_read_only")
        assert (type(error), error.retryable, await shop.balances()) == (TransactionAborted, True, (100, 100))


def remedy(error, verb):
    """Return the statement that an error recommends."""
    [statement] = re.findall(rf"{verb} .*? WHERE node = '[^']*'", str(error))
    return statement


@one_loop
@pytest.mark.parametrize("cause", ["base backup", pytest.param("asynchronous failover", marks=pytest.mark.release)])
async def test_running_replicas_stop_when_the_database_has_gone_back(url, server, caplog, cause, anyio_backend):
    async with tcp_link(server.port) as link, two_replicas(server.url("postgres", port=link.port)) as shop:
        await shop.transfer(shop.one)
        with postgres(primary=server, max_prepared_transactions=100, fsync="off") as standby:
            if cause == "base backup":
                standby.kill()
            else:
                standby.sql("ALTER SYSTEM SET primary_conninfo = ''")
                standby.sql("SELECT pg_reload_conf()")
                standby.wait_for("SELECT count(*) FROM pg_stat_wal_receiver", "0")
            assert await shop.transfer(shop.one) is StateKind.COMMITTED
            await link.refuse()
            if cause == "base backup":
                (standby.folder / "data" / "standby.signal").unlink()
                standby.start()
            else:
                standby.promote()
            link._target = standby.port
            await link.restore()

            for node in (shop.one, shop.other):
                with pytest.raises(StorageError, match="has lost writes"), anyio.fail_after(HANG):
                    await node.wait_stopped()
                assert await health(node) is HealthCheckResponseStatus.NOT_SERVING
                with pytest.raises(TransactionInDoubt):
                    await shop.state(node)
            with pytest.raises(StorageError, match="has lost writes") as raised:
                await shop.start()

            standby.sql(remedy(raised.value, "DELETE"))
            node = await shop.start(listens=True)
            assert await shop.state(node) is StateKind.UNKNOWN
            await shop.world.restart("b")  # its connection is to a replica that has stopped
            await shop.world.restart("c")
            assert await shop.transfer(node) is StateKind.COMMITTED
            assert await shop.balances() == (97, 103)
    assert "s3cret" not in caplog.text + str(raised.value)


@pytest.mark.release
@one_loop
async def test_restored_dump_is_refused_until_a_remedy_is_applied(monkeypatch, anyio_backend):
    """Both servers are new, so the restored tables may get the OIDs of the originals."""
    sweep_often(monkeypatch)
    with postgres(fsync="off") as old, postgres(fsync="off") as new:
        async with no_replicas(old.url("postgres")) as shop:
            node = await shop.start(listens=True)
            await shop.transfer(node)
            await node.aclose()
            (new.folder / "dump").write_text(old._run("pg_dump", "postgres").stdout, "utf-8")
            new._run("psql", "-Xv", "ON_ERROR_STOP=1", "-f", "dump", "postgres").check_returncode()
            copy = new.new_database("TEMPLATE postgres")

            for name, verb, state in (("postgres", "UPDATE", StateKind.COMMITTED), (copy, "DELETE", StateKind.UNKNOWN)):
                with pytest.raises(StorageError, match="is a copy") as raised:
                    await shop.start(new.url(name))
                new.sql(remedy(raised.value, verb), name)
                assert await shop.state(await shop.start(new.url(name))) is state
