"""What every state store guarantees."""

from contextlib import AsyncExitStack, aclosing
from functools import partial

import anyio
import pytest

from orbit_net._actors.state.store import MAX_COMMIT_BYTES, MAX_ID, MAX_WRITES, Conflict, Due, Fenced, Record, Write
from orbit_net._orbit_node.stores.memory import MemoryStore
from support.keyspace_cluster import keyspace_cluster
from support.state_stores import keyspace_store, new_namespace, outcomes, store_of
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

LARGEST = 2**63 - 1
SERVERS = [pytest.param(kind, marks=[pytest.mark.slow, pytest.mark.once]) for kind in ("etcd", "postgres", "pgbouncer")]


@pytest.fixture(params=["memory", "sqlite", "keyspace", *SERVERS])
def server(request):
    name = {"etcd": "etcd_member", "postgres": "postgres_server", "pgbouncer": "postgres_server"}.get(request.param)
    process = name and request.getfixturevalue(name)
    if name == "postgres_server":
        port = request.getfixturevalue("pgbouncer_port") if request.param == "pgbouncer" else None
        return request.param, process.url("postgres", port=port)
    return request.param, process


@pytest.fixture
async def stores(server, tmp_path):
    """Two clients of one store, as two nodes have."""
    kind, process = server
    if kind == "memory":
        yield [MemoryStore()] * 2
        return
    async with AsyncExitStack() as stack:
        if kind == "sqlite":
            new = partial(store_of, data=tmp_path)
        elif kind == "keyspace":
            new = partial(keyspace_store, await stack.enter_async_context(keyspace_cluster("a")), "a")
        elif kind == "etcd":
            new = partial(store_of, new_namespace(), directory={"kind": "etcd", "endpoints": [process.endpoint]})
        else:
            new = partial(store_of, new_namespace(), state={"postgres": process})
        yield [await stack.enter_async_context(new()) for _ in range(2)]


@pytest.fixture
def store(stores):
    return stores[0]


async def test_state_store_returns_a_record_unchanged_to_another_client(stores):
    one, other = stores
    data = '{"b": "größe 😀 \\u0000 \' \\\\",\n "a": 1.10}'.encode()
    actors = ["A/" + "".join(map(chr, range(33, 127))), "A/" + "x" * (MAX_ID - 2), "A/NULL"]
    for actor, fence, due in zip(actors, (LARGEST, 0, 7), (LARGEST, 0, None), strict=True):
        assert await other.load(actor) is None
        [first] = await one.commit([Write(actor, 0, fence, b"{}")])
        [second] = await one.commit([Write(actor, first, fence, data, due)])
        assert 0 < first < second
        assert await other.load(actor) == Record(actor, second, fence, data, due)
    assert await other.due(LARGEST, limit=5) == [Due(0, actors[1]), Due(LARGEST, actors[0])]


async def test_state_store_commit_with_a_stale_version_or_fencing_token_changes_nothing(store):
    [version] = await store.commit([Write("A/a", 0, 10, b"1")])
    new = Write("A/new", 0, 10, b"2", 5)
    for write, error in [
        (Write("A/a", 0, 10, b"2"), Conflict),
        (Write("A/a", version + 1, 11, None), Conflict),
        (Write("A/missing", version, 10, b"2"), Conflict),
        (Write("A/a", version, 9, b"2"), Fenced),
        (Write("A/a", version, 9, None), Fenced),
        (Write("A/a", 0, 9, b"2"), Fenced),
    ]:
        with pytest.raises(error):
            await store.commit([new, write])
    assert await store.scan(limit=5) == [Record("A/a", version, 10, b"1")]
    assert await store.due(LARGEST, limit=5) == []


@pytest.mark.slow(all_loops=True)
async def test_state_store_version_check_without_data_leaves_the_record_unchanged(store):
    [version] = await store.commit([Write("A/a", 0, 1, b"1", 5)])
    checks = [Write("A/a", version, 2, None, None, 5), Write("A/missing", 0, 2, None)]
    assert list(await store.commit(checks)) == [version, 0]
    assert list(await store.commit([*checks, Write("A/b", 0, 2, b"2")]))[:2] == [version, 0]
    assert await store.load("A/a") == Record("A/a", version, 1, b"1", 5)
    assert await store.load("A/missing") is None
    assert await store.due(5, limit=5) == [Due(5, "A/a")]


@pytest.mark.slow(all_loops=True)
async def test_concurrent_commits_succeed_or_fail_each_by_itself(stores):
    rivals = [(stores[number % 2], [Write("A/same", 0, 0, b"%d" % number)]) for number in range(4)]
    others = [(stores[0], [Write(f"A/{number}", number % 2, 0, b"1")]) for number in range(6)]
    found = await outcomes(*others, *rivals)
    assert [one is Conflict for one in found[:6]] == [False, True] * 3
    [winner] = [number for number, one in enumerate(found[6:]) if one is not Conflict]
    assert (await stores[1].load("A/same"))[1:4] == (found[6 + winner][0], 0, b"%d" % winner)


async def test_state_store_prevents_write_skew_on_records_that_do_not_exist_yet(stores):
    for number in range(5):
        x, y = f"X/{number}", f"Y/{number}"
        found = await outcomes(
            (stores[0], [Write(x, 0, 0, None), Write(y, 0, 0, b"1")]),
            (stores[1], [Write(y, 0, 0, None), Write(x, 0, 0, b"1")]),
        )
        assert found.count(Conflict) == 1


@pytest.mark.slow(all_loops=True)
async def test_state_store_lists_due_reminders_in_order_and_reflects_updates(store):
    dues = {"A/b": 10, "A/B": 10, "A/a": 9, "A/c": 100, "A/d": 11, "A/e": 12}
    versions = await store.commit([Write(actor, 0, 0, b"1", due) for actor, due in dues.items()])
    changes = zip(list(dues)[2:], versions[2:], (9, 11, None, 1_000), strict=True)
    await store.commit([Write(actor, version, 0, b"2", due, dues[actor]) for actor, version, due in changes])
    assert await store.due(8, limit=5) == []
    assert await store.due(11, limit=2) == [Due(9, "A/a"), Due(10, "A/B")]
    assert await store.due(999, after=Due(10, "A/B"), limit=5) == [Due(10, "A/b"), Due(11, "A/c")]
    assert await store.due(5, after=Due(10, "A/B"), limit=5) == []


async def test_state_store_scan_paginates_in_bytewise_key_order(store):
    actors = ["A/B", "A/a", "A/a!", "A/a/b", "A/~", "a/A"]
    await store.commit([Write(actor, 0, 0, b"1") for actor in reversed(actors)])
    assert [record.actor for record in await store.scan(limit=2)] == actors[:2]
    assert [record.actor for record in await store.scan(after="A/a", limit=9)] == actors[2:]
    assert await store.scan(after="a/A", limit=9) == []


@pytest.mark.slow
async def test_state_store_accepts_maximum_size_commits_among_many_concurrent_small_ones(store):
    data = b'"%s"' % (b"x" * (MAX_COMMIT_BYTES // MAX_WRITES - 2))
    wide = [[Write(f"W/{n}-{one}", 0, 0, size, 1) for one in range(MAX_WRITES)] for n, size in enumerate((data, b"1"))]
    commits = [*([Write(f"S/{n}", 0, 0, b"1", 1)] for n in range(300)), [Write("L/1", 0, 0, data * MAX_WRITES)]]
    commits[100:100] = wide
    for due in (2, 3):  # the second round moves each entry of the index, which takes the most operations
        found = await outcomes(*((store, commit) for commit in commits))
        commits = [
            [one._replace(version=new, due=due, previous_due=one.due) for one, new in zip(*pair, strict=True)]
            for pair in zip(commits, found, strict=True)
        ]
    assert len(await store.due(2, limit=1_000)) == 301 + 2 * MAX_WRITES


@pytest.mark.slow
async def test_state_store_snapshot_ignores_later_commits(stores):
    one, other = stores
    if isinstance(one, MemoryStore):
        pytest.skip("not applicable: the store in memory has no backups")
    actors = [f"A/{number:03}" for number in range(200)]
    found = await outcomes(*((one, [Write(actor, 0, 0, b"1")]) for actor in actors))
    async with aclosing(one.snapshot()) as pages:
        records = list(await anext(pages))
        with anyio.fail_after(HANG):
            await other.commit([Write(actors[-1], found[-1][0], 0, b"2"), Write("B/new", 0, 0, b"2")])
        records += [record async for page in pages for record in page]
    assert [(record.actor, record.data) for record in records] == [(actor, b"1") for actor in actors]
