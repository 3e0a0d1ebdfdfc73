"""The conditions of the table that need a standby: its promotion, a pooler that reaches it, a silent primary."""

from contextlib import closing, contextmanager, suppress
from itertools import count

import anyio
import pytest
from anyio.to_thread import run_sync

from orbit_net.errors import OrbitError
from orbit_net.model import AddressableReference, StringKey
from orbit_net.transactions import PostgresParticipant, TransactionConfig
from support.postgres_bank import DRIVERS, account, fast_server, nodes, order
from support.postgres_server import pgbouncer
from support.postgres_users import LOGINS, USERS, WAITS_FOR_STANDBY, WITH_STRING, Site, running, server_with_logins
from support.settle import until
from support.tcp_link import tcp_link

pytestmark = [pytest.mark.anyio, pytest.mark.release, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

each_user = pytest.mark.parametrize("form", USERS)
each_durability = pytest.mark.parametrize(
    "setting",
    [
        "synchronous_commit = on",
        "synchronous_commit = off",
        "synchronous_commit = local",
        "synchronous_commit = remote_write",
        "synchronous_commit = remote_apply",
        "client_min_messages = error",
    ],
)


@pytest.fixture
def anyio_backend():
    """Each test starts two servers, and connections are used in threads."""
    return "asyncio"


@contextmanager
def replicated_site(setting=None):
    """Yield a database whose users know both servers, and its synchronous standby."""
    with server_with_logins(synchronous_standby_names="*") as primary:
        site = Site(primary)
        if setting is not None:
            site.set_for_login(setting)
        with fast_server(primary=primary) as standby, closing(site):
            primary.wait_for("SELECT sync_state FROM pg_stat_replication", "sync")
            site.ports.append(standby.port)
            yield site, standby


async def fail_over_badly(site, standby, progress):
    """Let the standby fall behind, cancel the waits for it, lose the primary, and promote the standby."""

    def has_advanced_or_waits():
        cancelled.extend(site.sql(f"SELECT pg_cancel_backend(pid) {WAITS_FOR_STANDBY}"))
        return len(cancelled) >= 6 or progress() >= before + 10

    await until(lambda: progress() >= 10)
    standby.kill()
    before, cancelled = progress(), []
    await until(has_advanced_or_waits)
    site.server.kill()
    await run_sync(standby.start)
    await run_sync(standby.promote)
    site.follow(standby)
    before = progress()
    await until(lambda: progress() >= before + 10)


@each_user
@each_durability
async def test_promotion_under_load_loses_no_acknowledged_write(form, setting):
    async def keep_writing():
        while is_running:
            if not await user.try_to_write():
                await anyio.sleep(0.02)

    is_running = True
    with replicated_site(setting) as (site, standby):
        async with running(form, site) as user:
            async with anyio.create_task_group() as tasks:
                for _ in range(4):
                    tasks.start_soon(keep_writing)
                await fail_over_badly(site, standby, lambda: len(user.acknowledged))
                is_running = False
            await user.check()


def insert(cursor, operation):
    cursor.execute("INSERT INTO entries VALUES (%s)", [str(operation.target_actor.key)])


@pytest.mark.parametrize("driver", DRIVERS)
@each_durability
async def test_promotion_under_load_leaves_no_transfer_partial(direct, driver, setting):
    async def keep_transferring():
        while is_running:
            key = str(next(keys))
            with suppress(OrbitError):
                await order(node, {account(key): 0, AddressableReference("West", StringKey(key)): 0})
                committed.add(key)
            await anyio.sleep(0.005)

    is_running, keys, committed = True, count(), set()
    config = TransactionConfig(resend_initial=0.02, resend_max=0.2)
    with replicated_site(setting) as (east, standby):
        async with nodes(east.connector(driver), insert, config=config) as [node]:
            node.register("West", PostgresParticipant(direct.connector("string"), insert))
            async with anyio.create_task_group() as tasks:
                for _ in range(4):
                    tasks.start_soon(keep_transferring)
                await fail_over_badly(east, standby, lambda: len(committed))
                is_running = False
            for side in (east, direct):
                await side.settled()
            assert node.coordinator.refused_commits == []
        for side in (east, direct):
            assert {key for [key] in side.sql("SELECT key FROM entries")} == committed


@each_user
async def test_pooler_that_switches_to_a_standby_fails_writes_as_retryable_until_the_promotion(form):
    with replicated_site() as (site, standby):
        async with tcp_link(site.server.port) as link:
            with pgbouncer(link, LOGINS, size=14) as port:
                site.ports = [port]
                async with running(form, site) as user:
                    [key] = user.acknowledged
                    link._target = standby.port
                    await site.end_sessions()
                    await user.notice_outage()
                    assert [await user.try_to_write() for _ in range(3)] == [False] * 3
                    with pytest.raises(OrbitError):
                        await user.finds(key)
                    site.server.kill()
                    await run_sync(standby.promote)
                    site.follow(standby)
                    await user.check()


@pytest.mark.timed
@pytest.mark.parametrize("form", WITH_STRING)
async def test_writes_resume_soon_after_a_promotion_if_the_former_primary_drops_packets(form):
    with replicated_site() as (site, standby):
        async with tcp_link(site.server.port) as link:
            site.ports[0] = link.port
            async with running(form, site) as user:
                await link.silence()
                site.server.kill()
                await run_sync(standby.promote)
                site.follow(standby)
                with anyio.fail_after(25):  # 15 s at most, and a participant's own timeouts would take 45
                    await user.check()
