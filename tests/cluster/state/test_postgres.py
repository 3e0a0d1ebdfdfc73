"""The PostgreSQL store against a real server: TLS, credentials, broken connections and a crash."""

import traceback

import anyio
import pytest

from orbit_net._cluster.state.backend import Unusable
from orbit_net._cluster.state.store import CommitFailed, CommitUnknown, Due, Record, Write
from orbit_net.errors import StorageError
from support.postgres_server import PASSWORD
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


async def test_format_1_opens_by_namespace_and_a_newer_one_is_rejected(postgres_server):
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


async def test_nodes_that_start_together_create_the_tables_once(postgres_server):
    url = postgres_server.url(postgres_server.new_database())
    async with on(url) as one, on(url) as other, on(url) as third, anyio.create_task_group() as tasks:
        for store in (one, other, third):
            tasks.start_soon(store.prepare)


async def test_tls_modes(postgres_server, site, tmp_path):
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
        ("?sslmode=verify-ca", "certificate verify failed"),
        (f"?sslrootcert={tmp_path}/missing.crt", "cannot load the TLS files"),
    ]:
        async with on(postgres_server.url("postgres", query)) as store:
            with pytest.raises(Unusable, match=text):
                await store.prepare()


async def test_password_may_be_separate_and_is_never_shown(postgres_server):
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
async def test_outcome_of_a_commit_on_a_broken_connection(postgres_server, marker, fault, expected, is_applied):
    async with relay(postgres_server.port) as link:
        url = postgres_server.url("postgres", "?sslmode=disable", port=link.port)
        async with on(url, timeout=1.5 if fault == "stall" else 10) as store:
            await store.prepare()
            link.at(marker, fault)
            assert await outcomes((store, [Write("A/a", 0, 0, b'"marked"')])) == [expected]
            assert (await store.load("A/a") is not None) == is_applied
            assert await store.commit([Write("A/a", int(is_applied), 0, b"2")])  # no lock is left behind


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


async def test_pool_is_limited(postgres_server):
    since = postgres_server.sql("SELECT now()")
    ours = f"application_name = 'orbit_net' AND backend_start > '{since}'"
    async with on(postgres_server.url("postgres"), connections=2) as store:
        async with anyio.create_task_group() as tasks:
            for _ in range(20):
                tasks.start_soon(lambda: store.scan(limit=1))
        assert postgres_server.sql(f"SELECT count(*) FROM pg_stat_activity WHERE {ours}") in ("1", "2")
