"""Several workers of one ``EmbeddedNode``, on a shared log in PostgreSQL."""

import json
from pathlib import Path

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import (
    ConfigurationError,
    StorageError,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.proto.orbit.node import GetReportRequest, ListTransactionsRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.transactions import PostgresParticipant, move_states
from support import postgres_bank
from support.command_line import CommandLine
from support.embedded_nodes import ANN, Amount, change, host, is_ready, logged, peers_named, running
from support.settle import until

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.posix("PostgreSQL is stopped by a signal")]

FIXTURE = Path(__file__).parents[1] / "releases" / "data" / "hosts-table-1.sql"
HOSTS = {"Account": "bank"}
VOUCHER = AddressableReference.of("Voucher", "ann")


@pytest.fixture(scope="module")
def server():
    with postgres_bank.fast_server() as running_server:
        yield running_server


@pytest.fixture
def database(server):
    server.start()  # a test may have stopped it
    return postgres_bank.Bank(server)


def worker(peers, url, hosts=HOSTS, **options):
    return EmbeddedNode("shop", peers, shared_log=url, hosts=hosts, **options)


async def test_worker_answers_the_operators_commands_and_reports_an_outage_of_its_log(server, database):
    peers = peers_named("shop", "bank")
    async with running([worker(peers, database.url)]) as [node], Channel(peers["shop"]) as channel:
        operator = OperatorServiceStub(channel)
        assert (await operator.get_report(GetReportRequest())).serves
        assert (await operator.list_transactions(ListTransactionsRequest())).transactions == []
        server.kill()
        await until(lambda: not is_ready(node))
        assert (await operator.get_report(GetReportRequest())).not_ready == ["the node cannot reach its shared log"]


async def test_workers_share_a_port_and_commit_with_a_peer(tmp_path, database):
    peers, hosts = peers_named("shop", "bank"), HOSTS | {"Voucher": "shop"}
    workers = [
        worker(
            peers,
            database.url,
            hosts,
            participants={"Voucher": PostgresParticipant(database.url, postgres_bank.change)},
        )
        for _ in range(2)
    ]
    async with running([*workers, host("bank", peers, tmp_path, hosts)]) as [first, second, bank]:
        await change(first, ANN, VOUCHER)
        await first.aclose()
        await change(second, ANN, VOUCHER)
        assert bank.transactions.state(ANN) == 40
        assert database.sql("SELECT amount FROM accounts WHERE key = 'ann'") == [[40]]


def test_worker_refuses_a_built_in_participant():
    pytest.importorskip("pg8000")
    with pytest.raises(ConfigurationError, match="make it a PostgresParticipant"):
        worker(peers_named("shop"), "postgresql://app@127.0.0.1/x", {"A": "shop"}, participants={"A": Amount()})


async def test_worker_as_the_only_peer_notices_a_lost_folder_and_follows_a_move(tmp_path, database):
    peers = peers_named("shop", "bank", "other")
    before = {name: peers[name] for name in ("shop", "bank")}
    async with running([worker(before, database.url), host("bank", before, tmp_path, HOSTS)]) as [shop, _]:
        await change(shop, ANN)
    async with worker(before, database.url):
        with pytest.raises(ConfigurationError, match="replaces="):
            await host("bank", before, tmp_path / "new", HOSTS).open()

    after, hosts = {name: peers[name] for name in ("shop", "other")}, {"Account": "other"}
    async with worker(after, database.url, hosts) as shop:
        with pytest.raises(ConfigurationError, match="move_states"):
            await host("other", after, tmp_path / "new", hosts).open()
        await move_states({name: tmp_path / name for name in ("bank", "other")}, hosts, new=["other"])
        async with host("other", after, tmp_path, hosts):
            assert await shop.transactions.coordinator.snapshot([ANN]) == {ANN: 70}


async def test_worker_accepts_a_restored_host_once_its_record_is_deleted(tmp_path, database, capsys):
    peers, file, cli = peers_named("shop", "bank"), str(tmp_path / "backup"), CommandLine(capsys)
    async with running([worker(peers, database.url), host("bank", peers, tmp_path, HOSTS)]) as [shop, _]:
        await change(shop, ANN)
        await cli("backup", peers["shop"], file)
    cli.options = []
    await cli("snapshot restore", file, "--name=bank", f"--data={tmp_path}/new/bank")
    async with worker(peers, database.url) as shop:
        with pytest.raises(ConfigurationError, match="DELETE FROM orbit_hosts"):
            await host("bank", peers, tmp_path / "new", HOSTS).open()
        database.sql("DELETE FROM orbit_hosts")
        async with host("bank", peers, tmp_path / "new", HOSTS):
            assert await shop.transactions.coordinator.snapshot([ANN]) == {ANN: 70}


async def test_format_1_of_the_hosts_table_is_read_and_written(tmp_path, database):
    peers = peers_named("shop", "bank")
    database.sql(FIXTURE.read_text("utf-8"))
    [[before]] = database.sql("SELECT record FROM orbit_hosts")
    async with worker(peers, database.url):
        with pytest.raises(ConfigurationError, match=r"which was at /var/lib/bank.*replaces='beef'"):
            await host("bank", peers, tmp_path, HOSTS).open()
        async with host("bank", peers, tmp_path, HOSTS, replaces="beef"):
            [[after]] = database.sql("SELECT record FROM orbit_hosts")
    entry = json.loads(after)["value"]["default:bank"]
    folder = f'{json.dumps(str(tmp_path / "bank" / "transactions"))}, "start": {entry["start"]}'
    assert after == before.replace("48879", str(entry["log_id"])).replace('"/var/lib/bank"', folder)


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        ("""UPDATE orbit_hosts SET record = '{"format": 2, "value": {}}'""", "unknown format"),
        ("ALTER TABLE orbit_hosts ENABLE ROW LEVEL SECURITY", "CREATE POLICY"),
        ("REVOKE ALL ON orbit_hosts FROM PUBLIC", "needs SELECT, INSERT and UPDATE on orbit_hosts"),
    ],
    ids=["newer format", "hidden rows", "no privilege"],
)
async def test_unreadable_hosts_table_is_not_taken_for_an_empty_one(tmp_path, database, caplog, damage, cause):
    peers, role = peers_named("shop", "bank"), f"app_{database.name}"
    database.sql(f"CREATE ROLE {role} LOGIN; GRANT ALL ON SCHEMA public TO PUBLIC; {FIXTURE.read_text('utf-8')}")
    database.sql(f"GRANT ALL ON orbit_hosts TO PUBLIC; {damage}")
    async with worker(peers, database.connector("string", user=role)), host("bank", peers, tmp_path, HOSTS) as bank:
        assert cause in await logged(caplog, "refuses transactions")
        with pytest.raises(TransactionRefused):
            bank.transactions.state(ANN)


async def test_worker_starts_while_its_log_is_down_and_its_readiness_follows_the_log(tmp_path, server, database):
    peers = peers_named("shop", "bank")
    async with host("bank", peers, tmp_path, HOSTS) as bank:
        async with running([worker(peers, database.url)]) as [shop]:
            async with shop.transactions.coordinator.transaction() as earlier:
                await earlier.add_operation(ANN, "change", -30)
        server.kill()
        async with worker(peers, database.url) as shop:
            assert not is_ready(shop)
            with pytest.raises(TransactionAborted, match="shared log of default:shop is unreachable"):
                await change(shop, ANN, within=0.1)
            with pytest.raises(TransactionInDoubt):  # and not that the log has no such transaction
                await shop.transactions.coordinator.get_transaction_state(earlier.id)

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(change, shop, ANN)  # waits for the log
                await anyio.to_thread.run_sync(server.start)
            await shop.wait_ready()
            assert (is_ready(shop), bank.transactions.state(ANN)) == (True, 40)
            server.kill()
            await until(lambda: not is_ready(shop))
            server.start()
            await until(lambda: is_ready(shop))


async def test_wrong_setting_of_the_log_ends_a_worker_also_after_an_outage(server, database):
    peers, url = peers_named("shop", "bank"), database.connector("string", user="nobody")
    with pytest.raises(StorageError, match="nobody"):
        await worker(peers, url).open()

    async def start_in_outage():
        server.kill()
        async with worker(peers, url) as shop:
            server.start()
            await shop.run()

    with pytest.raises(StorageError, match="nobody"):
        await start_in_outage()
