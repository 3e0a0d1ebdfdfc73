"""What an operator of replicas sees and does: metrics, the guide's SQL, a copied log and a new one."""

import re
from pathlib import Path

import pytest
from anyio.to_thread import run_sync

from orbit_net.cli import main
from orbit_net.errors import StorageError
from orbit_net.server import Server
from orbit_net.telemetry import Metrics
from orbit_net.transactions import MemoryVoteLog, StateKind
from support.metric_values import counted
from support.postgres_server import postgres
from support.shared_log import ASKING, connect, eventually, no_replicas, sweep_often, two_replicas
from support.tcp_link import tcp_link

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.posix("PostgreSQL is stopped by a signal")]

GUIDE = Path(__file__).parents[4] / "docs" / "transports" / "shared-log.md"


def guide_sql(marker):
    """Return the one block of SQL in the guide that has this text, for the coordinator ``app``."""
    [block] = [each for each in re.findall(r"```sql\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL) if marker in each]
    return block.replace("default:shop", "default:app")


def reading(metrics, name):
    return counted(metrics, f"orbit.{name}").get(("default:app",))


async def leave_unfinished(shop):
    """Commit a transfer that the participant ``c`` does not acknowledge."""
    await shop.stall(has_written=False)
    await shop.world.stop("c")
    shop.resume()
    await shop.reports(StateKind.COMMITTING)


async def test_metrics_show_an_outage_of_the_log_and_a_fence(url, server, database):
    with Metrics() as metrics:
        async with tcp_link(server.port) as link, two_replicas(server.url("postgres", port=link.port)) as shop:
            assert (reading(metrics, "shared_log.failing"), reading(metrics, "shared_log.fences")) == (0, 0)
            await link.refuse()
            await eventually(lambda: reading(metrics, "shared_log.failing") == 2)
            await link.restore()
            await eventually(lambda: reading(metrics, "shared_log.failing") == 0)
            await shop.stall(has_written=False)
            await shop.fence(database)
            await eventually(lambda: reading(metrics, "shared_log.fences") == 1)
            await link.refuse()
            await eventually(lambda: reading(metrics, "shared_log.failing"))
        assert (reading(metrics, "shared_log.failing"), reading(metrics, "shared_log.fences")) == (0, 1)


async def test_metrics_and_the_guides_queries_show_an_unfinished_and_a_refused_commit(url, database):
    def listed():
        return [(str(identity), refusal is not None) for identity, _, refusal in database.run(guide_sql("AS actors"))]

    with Metrics() as metrics:
        async with two_replicas(url) as shop:
            assert [is_held for _, _, is_held, _ in database.run(guide_sql("AS silent_for"))] == [True, True]
            await leave_unfinished(shop)
            await eventually(lambda: reading(metrics, "transactions.unfinished") == 1)
            assert reading(metrics, "transactions.unfinished_since") == shop.id.created_at / 1_000
            assert listed() == [(shop.id.id, False)]
            assert "savings" in str(database.run(guide_sql("AS actors")))

            await shop.world.start("c", votes=MemoryVoteLog(), participant_config=ASKING)
            await eventually(lambda: reading(metrics, "transactions.refused") == 2)  # on each replica
            assert (reading(metrics, "transactions.unfinished"), listed()) == (0, [(shop.id.id, True)])
            await shop.other.coordinator.forget(shop.id)
            await eventually(lambda: reading(metrics, "transactions.refused") == 0)
            assert listed() == []


@pytest.mark.parametrize("source", ["guide", "error"])
async def test_starting_a_new_log_saves_the_unfinished_commits(url, database, source):
    async with two_replicas(url) as shop:
        await shop.transfer(shop.one)
        await shop.transfer(shop.one)
        for node in (shop.one, shop.other):
            await node.aclose()
        database.run(f"UPDATE orbit_decisions SET finished = id <> '{shop.id.id}'")
        statements = guide_sql("orbit_saved_commits")
        if source == "error":
            database.run("UPDATE orbit_coordinators SET is_rewound = true")
            with pytest.raises(StorageError, match="has lost writes") as caught:
                await shop.start()
            statements = re.search(r"BEGIN;.*COMMIT", str(caught.value))[0]
        for _ in range(2):
            database.run(statements)
        assert database.run("SELECT id::text FROM orbit_saved_commits") == [[shop.id.id]]
        assert await shop.state(await shop.start()) is StateKind.UNKNOWN


async def test_running_replica_reports_a_copied_log_once_and_goes_on(url, database, caplog):
    async with no_replicas(url) as shop:
        node = await shop.start(listens=True)
        database.run("UPDATE orbit_coordinators SET origin = 'another server'")
        for _ in range(2):
            database.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'orbit_net'")
            assert await shop.transfer(node) is StateKind.COMMITTED
        [message] = [each for each in caplog.messages if "is a copy" in each]
        assert message.startswith("no further replica can start")
        database.run(guide_sql("SET origin"))
        await shop.reports(StateKind.COMMITTED, await shop.start())


@pytest.mark.release
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_guides_procedure_for_pg_upgrade_keeps_the_log(monkeypatch, caplog, anyio_backend):
    sweep_often(monkeypatch)
    with postgres(fsync="off") as server:
        async with no_replicas(server.url("postgres")) as shop:
            node = await shop.start(listens=True)
            await shop.transfer(node)
            await run_sync(server.upgrade)
            await eventually(lambda: "no further replica can start" in caplog.text)
            with connect(server) as database:
                database.run(guide_sql("SET origin"))
            late = await shop.start()
            assert await shop.state(late) is StateKind.COMMITTED
            await eventually(lambda: node.coordinator.serving)
            assert [await shop.transfer(each) for each in (node, late)] == [StateKind.COMMITTED] * 2


async def test_tx_command_on_a_transaction_node_names_what_to_use_instead(url, capsys, free_tcp_port):
    async with no_replicas(url) as shop, Server([(await shop.start()).service]) as server:
        await server.listen(f"127.0.0.1:{free_tcp_port}")
        assert await run_sync(main, ["tx", "list", "--plaintext", f"127.0.0.1:{free_tcp_port}"]) == 76
    error = capsys.readouterr().err
    assert "need an OrbitNode" in error
    assert "service.in_doubt_transactions" in error
