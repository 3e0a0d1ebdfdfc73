"""The PostgreSQL store against real servers: broken connections, locks, encodings, a pooler and failover."""

import socket
import subprocess
import sys
import traceback
from contextlib import closing
from pathlib import Path

import anyio
import pytest

from orbit_net._actors.state.store import CommitFailed, CommitUnknown, Due, Record, Write
from orbit_net._orbit_node.stores.backend import Unusable
from orbit_net.errors import StorageError
from support.postgres_server import PASSWORD, missing_postgres, replicated
from support.settle import until
from support.state_stores import new_namespace, outcomes, relay, store_of

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once]

FORMAT_1 = """
    CREATE TABLE orbit_actors (
        namespace text COLLATE "C" NOT NULL, actor text COLLATE "C" NOT NULL, version bigint NOT NULL,
        fence bigint NOT NULL, data text NOT NULL, due bigint, PRIMARY KEY (namespace, actor));
    CREATE INDEX orbit_actors_due ON orbit_actors (namespace, due, actor) WHERE due IS NOT NULL;
    CREATE TABLE orbit_format AS SELECT 1 AS version;
    INSERT INTO orbit_actors VALUES ('default', 'A/a', 3, 7, '{"n": 1}', 12), ('other', 'A/b', 1, 0, '{}', 5);
"""


def on(url, namespace=None, **state):
    return store_of(namespace or new_namespace(), state={"postgres": url, **state})


async def test_postgres_store_reads_format_1_by_namespace_and_rejects_newer_ones(postgres_server):
    database = postgres_server.new_database()
    postgres_server.sql(FORMAT_1, database)
    async with on(postgres_server.url(database), "default") as store:
        assert await store.scan(limit=5) == [Record("A/a", 3, 7, b'{"n": 1}', 12)]
        assert await store.due(99, limit=5) == [Due(12, "A/a")]
        assert await store.load("A/b") is None
    postgres_server.sql("UPDATE orbit_format SET version = 2", database)
    async with on(postgres_server.url(database)) as store:
        with pytest.raises(Unusable, match="has the format 2, not 1"):
            await store.prepare()
    postgres_server.sql("DROP TABLE orbit_format", database)
    async with on(postgres_server.url(database)) as store:
        with pytest.raises(Unusable, match="has the table orbit_actors, but not orbit_format"):
            await store.prepare()


async def test_nodes_that_start_together_create_the_tables_once(postgres_server):
    url = postgres_server.url(postgres_server.new_database())
    async with on(url) as one, on(url) as other, on(url) as third, anyio.create_task_group() as tasks:
        for store in (one, other, third):
            tasks.start_soon(store.prepare)


async def test_postgres_sslmode_controls_encryption_and_certificate_verification(postgres_server, site, tmp_path):
    (tmp_path / "other.crt").write_bytes(site.stranger.pem)
    encrypted = (
        "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'orbit_net' "
        "ORDER BY backend_start DESC LIMIT 1"
    )
    modes = {"": "t", "?sslmode=disable": "f", f"?sslmode=verify-full&sslrootcert={site.ca}": "t"}
    for query, expected in (modes | {f"?host={postgres_server.folder}": "f"}).items():
        async with on(postgres_server.url("postgres", query)) as store:
            await store.prepare()
            assert postgres_server.sql(encrypted) == expected
    for query, text in [
        (f"?sslrootcert={tmp_path}/other.crt", "certificate verify failed"),
        ("?sslmode=verify-full", "certificate verify failed"),
        ("?sslmode=verify-ca", "needs a CA file"),
        ("?sslmode=verify-ca&sslrootcert=system", "needs a CA file"),
        ("?sslmode=require&sslrootcert=system", "needs a CA file"),
        (f"?sslrootcert={tmp_path}/missing.crt", "cannot load the TLS files"),
    ]:
        async with on(postgres_server.url("postgres", query)) as store:
            with pytest.raises(Unusable, match=text):
                await store.prepare()


async def test_separate_postgres_password_overrides_the_url_and_is_never_shown(postgres_server):
    url = f"postgresql://orbit:wrong-s3cret@127.0.0.1:{postgres_server.port}/postgres"
    async with on(url, password=PASSWORD) as store:
        await store.prepare()
    async with on(url) as store:
        with pytest.raises(Unusable, match="password authentication failed") as caught:
            await store.prepare()
    assert "s3cret" not in "".join(traceback.format_exception(caught.value)) + repr(store) + repr(vars(store.backend))


@pytest.mark.parametrize(
    ("marker", "fault", "expected", "is_applied"),
    [
        (b"marked", "drop response", [1], True),  # before COMMIT: it is repeated on a new connection
        (b"marked", "stall", CommitFailed, False),
        (b"COMMIT", "drop", CommitUnknown, False),
        (b"COMMIT", "drop response", CommitUnknown, True),
    ],
)
async def test_broken_connection_makes_a_write_unknown_only_during_commit(
    postgres_server, marker, fault, expected, is_applied
):
    async with relay(postgres_server.port) as link:
        url = postgres_server.url("postgres", "?sslmode=disable", port=link.port)
        async with on(url, timeout=1.5 if fault == "stall" else 10) as store:
            await store.prepare()
            link.at(marker, fault)
            assert await outcomes((store, [Write("A/a", 0, 0, b'"marked"')])) == [expected]
            assert (await store.load("A/a") is not None) == is_applied
            assert await store.commit([Write("A/a", int(is_applied), 0, b"2")])  # no lock is left behind


@pytest.mark.release
async def test_store_reconnects_after_a_crash_of_the_server(postgres_server):
    async with on(postgres_server.url("postgres")) as store:
        await store.commit([Write("A/a", 0, 0, b"1")])
        postgres_server.kill()
        try:
            assert await outcomes((store, [Write("A/a", 1, 0, b"2")])) == [CommitFailed]
            with pytest.raises(StorageError, match=r"connection to the PostgreSQL database postgres at 127\.0\.0\.1"):
                await store.load("A/a")
        finally:
            postgres_server.start()
        assert await store.commit([Write("A/a", 1, 0, b"2")]) == [2]


async def test_postgres_pool_stays_within_its_connection_limit(postgres_server):
    since = postgres_server.sql("SELECT now()")
    ours = f"application_name = 'orbit_net' AND backend_start > '{since}'"
    async with on(postgres_server.url("postgres"), connections=2) as store:
        async with anyio.create_task_group() as tasks:
            for _ in range(20):
                tasks.start_soon(lambda: store.scan(limit=1))
        assert postgres_server.sql(f"SELECT count(*) FROM pg_stat_activity WHERE {ours}") in ("1", "2")


def operator(server, database="postgres"):
    """Return a connection for transactions that stay open."""
    from pg8000.native import Connection

    return closing(Connection("orbit", host="127.0.0.1", port=server.port, database=database, password=PASSWORD))


@pytest.mark.parametrize(
    ("statement", "version"),
    [
        ("SELECT 1 FROM orbit_actors WHERE namespace = '{}' AND actor = 'A/20' FOR UPDATE", 1),
        ("DELETE FROM orbit_actors WHERE namespace = '{}' AND actor = 'A/20'", 1),
        ("INSERT INTO orbit_actors VALUES ('{}', 'A/20', 1, 0, '1')", 0),
    ],
)
async def test_locked_postgres_row_delays_only_its_own_actor(postgres_server, statement, version):
    async def save(number):
        assert await store.commit([Write(f"A/{number}", version, 0, b"2")]) == [version + 1]
        saved.add(number)
        if len(saved) == 39:
            others_saved.set()

    namespace, saved, others_saved = new_namespace(), set(), anyio.Event()
    async with on(postgres_server.url("postgres"), namespace, connections=1, timeout=60) as store:
        await store.prepare()
        await outcomes(*((store, [Write(f"A/{number}", 0, 0, b"1")]) for number in range(40 * version)))
        with operator(postgres_server) as other, anyio.fail_after(30):
            other.run(f"BEGIN; {statement.format(namespace)}")
            async with anyio.create_task_group() as tasks:
                for number in range(40):
                    tasks.start_soon(save, number)
                await others_saved.wait()
                assert 20 not in saved
                assert (await store.load("A/20") is not None) == bool(version)
                other.run("ROLLBACK")
    assert len(saved) == 40


async def test_postgres_lock_timeout_error_names_the_lock_and_nothing_is_saved(postgres_server):
    database = postgres_server.new_database()
    async with on(postgres_server.url(database), timeout=1.5) as store:
        await store.commit([Write("A/a", 0, 0, b"1")])
        with operator(postgres_server, database) as other:
            other.run("BEGIN; UPDATE orbit_actors SET data = '2'")
            with pytest.raises(CommitFailed, match="another transaction holds a lock on A/a"):
                await store.commit([Write("A/b", 0, 0, b"3"), Write("A/a", 1, 0, b"3")])
            other.run("LOCK TABLE orbit_actors")
            with pytest.raises(StorageError, match="another transaction holds a lock"):
                await store.load("A/a")
            other.run("ROLLBACK")
        assert await store.scan(limit=5) == [Record("A/a", 1, 0, b"1")]


@pytest.mark.parametrize("encoding", ["UTF8", "SQL_ASCII"])
async def test_non_ascii_text_is_stored_byte_for_byte(postgres_server, monkeypatch, encoding):
    monkeypatch.setenv("PGCLIENTENCODING", "LATIN1")
    monkeypatch.setenv("PGOPTIONS", "-c client_encoding=LATIN1")
    database = postgres_server.new_database(f"ENCODING {encoding} TEMPLATE template0")
    data = '{"größe":\t"é e\u0301 日本 😀 \x7f\x80\u2028\ufeff\uffff\U0010ffff \\u00e9 \\ud800 \\u0000"}\r\n'.encode()
    async with on(postgres_server.url(database), "größe") as store:
        await store.commit([Write("A/a", 0, 0, data)])
        assert await store.load("A/a") == Record("A/a", 1, 0, data)
        assert [record.data async for page in store.snapshot() for record in page] == [data]
    stored = postgres_server.sql("SELECT encode(convert_to(data, 'SQL_ASCII'), 'hex') FROM orbit_actors", database)
    assert stored == data.hex()


async def test_latin1_postgres_database_is_rejected(postgres_server):
    async with on(postgres_server.url(postgres_server.new_database("ENCODING LATIN1 TEMPLATE template0"))) as store:
        with pytest.raises(Unusable, match="LATIN1"):
            await store.prepare()


async def test_disabled_postgres_durability_is_logged_and_saves_stay_synchronous(postgres_server, caplog):
    database = postgres_server.new_database()
    postgres_server.sql(f"ALTER DATABASE {database} SET synchronous_commit = off")
    async with on(postgres_server.url(database)) as store:
        await store.prepare()
        postgres_server.sql(
            "ALTER TABLE orbit_actors ADD was text DEFAULT current_setting('synchronous_commit')", database
        )
        await store.commit([Write("A/a", 0, 0, b"1")])
        assert [page async for page in store.snapshot()]  # on another connection
    assert postgres_server.sql("SELECT was FROM orbit_actors", database) == "on"
    assert caplog.text.count("fsync = off") == caplog.text.count("synchronous_commit = off") == 1


async def test_store_works_through_pgbouncer_and_leaves_no_session_state(postgres_server, pgbouncer_port):
    async def count(store, actor):
        for version in range(10):
            assert await store.commit([Write(actor, version, 0, b"%d" % version)]) == [version + 1]
            assert (await store.load(actor)).data == b"%d" % version

    database = postgres_server.new_database()
    url = postgres_server.url(database, port=pgbouncer_port)
    async with on(url) as one, on(url) as other, anyio.create_task_group() as tasks:
        for number in range(40):
            tasks.start_soon(count, (one, other)[number % 2], f"A/{number}")
    leftovers = (
        "SELECT current_setting('statement_timeout'), current_setting('enable_seqscan'), "
        "(SELECT count(*) FROM pg_prepared_statements), (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' "
        "AND pid = pg_backend_pid())"
    )
    assert {postgres_server.sql(leftovers, url) for _ in range(3)} == {"0|on|0|0"}


@pytest.mark.parametrize(
    ("query", "cause"), [("?password=wrong", "authentication failed"), ("?options=-cjit%3Doff", "parameter: options")]
)
async def test_rejection_by_pgbouncer_is_permanent(postgres_server, pgbouncer_port, query, cause):
    async with on(postgres_server.url("postgres", query, port=pgbouncer_port)) as store:
        with pytest.raises(Unusable, match=cause):
            await store.prepare()


async def test_unresponsive_postgres_host_is_skipped_and_then_tried_last(postgres_server):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"127.0.0.1:{silent.getsockname()[1]},127.0.0.1"
        async with on(postgres_server.url("postgres", "?connect_timeout=1", host=hosts), timeout=60) as store:
            with anyio.fail_after(20):
                await store.prepare()
                await store.commit([Write("A/a", 0, 0, b"1")])
            assert [page async for page in store.snapshot()]  # on another connection
        silent.setblocking(False)
        silent.accept()[0].close()
        with pytest.raises(BlockingIOError):
            silent.accept()


async def test_one_timeout_closes_all_idle_connections_to_a_stalled_server(postgres_server):
    async with relay(postgres_server.port) as link:
        async with on(postgres_server.url("postgres", "?sslmode=disable", port=link.port), timeout=1.5) as store:
            await store.prepare()
            async with anyio.create_task_group() as tasks:
                for _ in range(20):
                    tasks.start_soon(lambda: store.scan(limit=1))
            idle = list(store.backend._pool._idle)
            assert len(idle) > 1
            link.at(b"orbit_actors", "stall")
            with pytest.raises(StorageError, match=r"timed out after 1\.5 s while"):
                await store.load("A/a")
            await until(lambda: all(session._connection.socket.fileno() < 0 for session in idle))
            assert await store.load("A/a") is None


async def test_read_only_primary_fails_to_connect_only_if_read_write_is_required(postgres_server):
    database = postgres_server.new_database()
    async with on(postgres_server.url(database)) as store:
        await store.prepare()
    postgres_server.sql(f"ALTER DATABASE {database} SET default_transaction_read_only = on")
    async with on(postgres_server.url(database)) as store:
        assert await store.load("A/a") is None
        with pytest.raises(CommitFailed, match="read-only transaction"):
            await store.commit([Write("A/a", 0, 0, b"1")])
    async with on(postgres_server.url(database, "?target_session_attrs=read-write")) as store:
        with pytest.raises(StorageError, match="the server is read-only"):
            await store.prepare()


@pytest.mark.release
async def test_postgres_standby_is_used_only_after_its_promotion(caplog):
    with replicated() as (primary, standby):
        async with on(primary.url("postgres", host=f"127.0.0.1:{standby.port},127.0.0.1")) as store:
            await store.commit([Write("A/a", 0, 0, b"1")])
            primary.kill()
            with pytest.raises(StorageError) as caught:
                await store.load("A/a")
            assert caught.match(f":{primary.port}: [^;]*refused")
            assert caught.match(f":{standby.port}: the server is a standby")
            standby.promote()
            assert await store.commit([Write("A/a", 1, 0, b"2")]) == [2]
    assert "= off" not in caplog.text


@pytest.mark.release
def test_postgres_failover_applies_each_acknowledged_operation_once():
    if missing := missing_postgres():
        pytest.skip(f"no {missing}")
    command = [sys.executable, Path(__file__).parents[3] / "scripts" / "chaos", "wallets-failover", "--loop", "asyncio"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert " acknowledged, " in done.stdout
