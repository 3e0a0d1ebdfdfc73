"""Format 1 of the shared log. ``data/shared-log-1.sql`` never changes: a new format gets a migration and a file."""

from pathlib import Path

import pytest

from orbit_net.errors import StorageError
from orbit_net.transactions import StateKind, TransactionId
from support.by_hand import CHECKING, SAVINGS
from support.postgres_server import postgres
from support.shared_log import emptied, eventually, no_replicas

pytestmark = [
    pytest.mark.slow,
    pytest.mark.once,
    pytest.mark.anyio,
    pytest.mark.posix("PostgreSQL is stopped by a signal"),
    pytest.mark.parametrize("anyio_backend", ["asyncio"]),
]

STORED = (Path(__file__).parent / "data" / "shared-log-1.sql").read_text("utf-8")
NAMES = dict(line.split()[1:] for line in STORED.splitlines() if line.startswith("--: "))
"""The names of the stored transactions, by what has become of each."""
IDS = {outcome: TransactionId.from_name(name)[0] for outcome, name in NAMES.items()}
LAYOUT = """
    SELECT concat_ws(' ', table_name, ordinal_position, column_name, data_type, is_nullable, collation_name)
    FROM information_schema.columns WHERE table_schema = 'public'
    UNION SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
    UNION SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE connamespace = 'public'::regnamespace
    UNION SELECT obj_description('orbit_coordinators'::regclass, 'pg_class') ORDER BY 1
"""


@pytest.fixture(scope="module")
def server():
    with postgres(fsync="off") as running:
        yield running


async def test_replica_reads_format_1_and_finishes_its_commit(server, anyio_backend):
    with emptied(server) as database:
        database.run(STORED)
        database.run("UPDATE orbit_slots SET seen = 'epoch'")  # whatever this machine's date is
        async with no_replicas(server.url("postgres")) as shop:
            await shop.world.stop("b")
            await shop.world.stop("c")
            coordinator = (await shop.start()).coordinator
            await eventually(lambda: coordinator.unfinished)
            [resent] = coordinator.unfinished
            assert (resent.id, list(resent.participants.values())) == (IDS["unfinished"], [CHECKING, SAVINGS])
            assert coordinator.refused_commits == [IDS["refused"]]
            states = {outcome: await coordinator.get_transaction_state(each) for outcome, each in IDS.items()}
    assert {outcome: state.kind for outcome, state in states.items()} == {
        "pruned": StateKind.UNKNOWN,
        "finished": StateKind.COMMITTED,
        "aborted": StateKind.ABORTED,
        "refused": StateKind.FAILED,
        "unfinished": StateKind.COMMITTING,
    }
    assert str(SAVINGS) in states["refused"].details


async def test_new_tables_have_the_layout_of_format_1(server, anyio_backend):
    with emptied(server) as database:
        database.run(STORED)
        stored = database.run(LAYOUT)
    with emptied(server) as database:
        async with no_replicas(server.url("postgres")) as shop:
            await shop.start()
        assert database.run(LAYOUT) == stored


async def test_newer_format_is_rejected_and_left_unchanged(server, anyio_backend):
    with emptied(server) as database:
        database.run(STORED.replace("orbit_net format 1", "orbit_net format 2"))
        slots = database.run("TABLE orbit_slots")
        async with no_replicas(server.url("postgres")) as shop:
            with pytest.raises(StorageError, match="'orbit_net format 2', which needs a newer release"):
                await shop.start()
        assert database.run("TABLE orbit_slots") == slots
