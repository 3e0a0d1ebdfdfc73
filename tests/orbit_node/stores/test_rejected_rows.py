"""A request that the database rejects fails alone, although it shares a batch with others."""

import sqlite3
from contextlib import closing

import anyio
import pytest

from orbit_net._actors.state.store import CommitFailed, Write
from orbit_net.errors import StorageError
from support.etcd_server import etcd, needs_etcd
from support.keyspace_cluster import keyspace_cluster
from support.state_stores import keyspace_store, outcomes, store_of

pytestmark = pytest.mark.anyio

BAD = Write("A/bad", 0, 0, b'"bad"')
SURROGATE = BAD._replace(actor="A/\ud800")


async def check_isolated(store, bad, round_=0):
    """Commit and load ``bad`` among others. The actor that shares its commit must fail with it."""
    commits = [[Write(f"A/{round_}-{number}", 0, 0, b"1")] for number in range(21)]
    commits[7].append(bad)
    found = await outcomes(*((store, commit) for commit in commits))
    assert [one for one in found if isinstance(one, type)] == [found[7]] == [CommitFailed]
    stored = await loaded(store, [bad.actor, *(commit[0].actor for commit in commits)])
    assert [actor for actor, record in stored.items() if record] == [one[0].actor for one in commits if len(one) == 1]


async def loaded(store, actors):
    """Load concurrently. A failed load gives False."""

    async def load(actor):
        try:
            found[actor] = await store.load(actor)
        except StorageError:
            found[actor] = False

    found = dict.fromkeys(actors)
    async with anyio.create_task_group() as tasks:
        for actor in actors:
            tasks.start_soon(load, actor)
    return found


@pytest.mark.parametrize(
    ("action", "bad"),
    [
        ("RAISE(ABORT, 'no')", BAD),
        ("RAISE(FAIL, 'no')", BAD),
        ("RAISE(ROLLBACK, 'no')", BAD),
        ("RAISE(IGNORE)", BAD),
        ("abs(-9223372036854775807 - new.version)", BAD),
        ("1", BAD._replace(due=2**63)),
        ("1", SURROGATE),
    ],
)
async def test_row_that_sqlite_rejects_fails_only_its_own_commit(tmp_path, action, bad):
    async with store_of(data=tmp_path) as store:
        await store.prepare()
        with closing(sqlite3.connect(tmp_path / "state.db")) as other:
            other.execute(
                f"CREATE TRIGGER t BEFORE INSERT ON actors WHEN new.actor = 'A/bad' BEGIN SELECT {action}; END"
            )
        await check_isolated(store, bad)


@pytest.mark.slow
@pytest.mark.once
async def test_row_that_postgres_rejects_fails_only_its_own_commit_and_keeps_the_connection(postgres_server):
    rules = """
        ALTER TABLE orbit_actors ADD CHECK (actor <> 'A/check');
        CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF new.actor = 'A/skip' THEN RETURN NULL; END IF;
            RAISE 'no' USING ERRCODE = CASE new.actor WHEN 'A/denied' THEN '42501' ELSE 'P0001' END;
        END $$;
        CREATE TRIGGER early BEFORE INSERT ON orbit_actors
            FOR EACH ROW WHEN (new.actor IN ('A/raise', 'A/denied', 'A/skip')) EXECUTE FUNCTION reject();
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON orbit_actors INITIALLY DEFERRED
            FOR EACH ROW WHEN (new.actor = 'A/deferred') EXECUTE FUNCTION reject();
    """
    long = "".join(f"{pow(7, number, 2**61 - 1):x}" for number in range(400))
    names = ["check", "raise", "denied", "skip", "deferred", "\0", long]
    rejected = [*(BAD._replace(actor=f"A/{name}") for name in names), BAD._replace(data=b"\0"), BAD._replace(due=2**63)]
    database = postgres_server.new_database()
    backends = f"SELECT pid FROM pg_stat_activity WHERE datname = '{database}' AND application_name = 'orbit_net'"
    async with store_of(state={"postgres": postgres_server.url(database), "connections": 1}) as store:
        await store.prepare()
        postgres_server.sql(rules, database)
        before = postgres_server.sql(backends)
        for number, bad in enumerate(rejected):
            await check_isolated(store, bad, number)
        assert postgres_server.sql(backends) == before
        await check_isolated(store, SURROGATE, "surrogate")
        await check_isolated(store, BAD._replace(data=b"\xff"), "bytes")


@pytest.mark.slow
@pytest.mark.once
async def test_row_that_postgres_cannot_return_fails_only_its_own_load(postgres_server):
    database = postgres_server.new_database("ENCODING SQL_ASCII TEMPLATE template0")
    async with store_of(state={"postgres": postgres_server.url(database)}) as store:
        await store.commit([Write(f"A/{number}", 0, 0, b"1") for number in range(9)])
        postgres_server.sql(r"UPDATE orbit_actors SET data = E'\xff' WHERE actor = 'A/4'", database)
        found = await loaded(store, [f"A/{number}" for number in range(9)])
    assert [actor for actor, record in found.items() if not record] == ["A/4"]


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("bad", [BAD._replace(actor="A/" + "x" * 2**19), SURROGATE], ids=["long", "surrogate"])
async def test_request_that_the_key_space_rejects_fails_only_its_own_commit(bad):
    async with keyspace_cluster("a") as cluster, keyspace_store(cluster, "a") as store:
        await check_isolated(store, bad._replace(due=1))


@needs_etcd
@pytest.mark.slow
@pytest.mark.once
async def test_request_beyond_the_limits_of_etcd_fails_only_its_own_commit():
    async with etcd(extra=["--max-request-bytes=20000", "--max-txn-ops=12"]) as [member]:
        async with store_of(directory={"kind": "etcd", "endpoints": [member.endpoint]}) as store:
            for size in (30_000, 560_000):  # the second is also beyond the limit of its gRPC server
                await check_isolated(store, BAD._replace(data=b"1" * size), size)
