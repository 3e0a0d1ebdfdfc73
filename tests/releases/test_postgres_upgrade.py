"""What a killed release leaves prepared in PostgreSQL, this one finishes. Prepared transactions cannot be dumped."""

import signal
from contextlib import ExitStack

import pytest

from support.etcd_server import free_ports
from support.postgres_server import postgres
from support.releases import COMMITS, check_out
from support.replica_processes import processes
from support.shared_log import connect
from support.web_shops import wait_until

pytestmark = [pytest.mark.release, pytest.mark.once, pytest.mark.posix("processes are killed by signals")]

RELEASES = [*COMMITS][[*COMMITS].index("0.10.0") :]
"""Those that have a ``PostgresParticipant`` and a shared log."""


@pytest.fixture(scope="module")
def server():
    with postgres(max_prepared_transactions=10, fsync="off") as running:
        yield running


@pytest.mark.parametrize(("point", "commits"), [("voted", 1), ("recorded", 2)])
@pytest.mark.parametrize("version", RELEASES)
def test_transaction_that_a_release_has_left_prepared_is_finished(server, tmp_path, version, point, commits):
    """The release commits one transfer, and is killed in a second one: before or after it has logged the commit."""
    release = check_out(COMMITS[version], tmp_path / "release")
    ports = dict(zip(("bank", "shop"), free_ports(2), strict=True))
    names = {node: server.new_database() for node in ports}
    bank = {"database": server.url(names["bank"])}
    shop = {"database": server.url(names["shop"]), "shared_log": server.url(names["shop"])}
    with ExitStack() as stack:
        databases = [stack.enter_context(connect(server, name)) for name in names.values()]
        for database in databases:
            database.run("CREATE TABLE counter AS SELECT 0 AS amount")
        running = stack.enter_context(processes(tmp_path, ports))
        old_bank = running.start("bank", release=release, **bank)
        old_shop = running.start("shop", release=release, fault=[point, signal.SIGKILL, list(ports)], **shop)
        wait_until(lambda: running.events("committed"))
        running.order("fail")
        wait_until(lambda: old_shop.poll() is not None)
        old_bank.kill()
        old_bank.wait()
        assert server.sql("SELECT count(*) FROM pg_prepared_xacts") == "2"

        running.start("bank", **bank)
        running.start("shop", **shop)
        server.wait_for("SELECT count(*) FROM pg_prepared_xacts", "0")
        assert [database.run("TABLE counter") for database in databases] == [[[commits]]] * 2
