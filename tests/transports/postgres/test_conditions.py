"""The table: each condition of an operated database against each user of PostgreSQL, directly and behind PgBouncer.

``test_failover.py`` has the conditions that need a second server, and ``test_participant.py`` those that concern only
prepared transactions or a program's SQL. ``make postgres`` runs this folder on the newest PostgreSQL too.
"""

import logging
import re
import socket

import anyio
import pytest
from anyio.to_thread import run_sync

from orbit_net._transports.common.postgres.backends import BY_COMMENT, commented
from orbit_net.errors import ConfigurationError, OrbitError, StorageError
from support.postgres_bank import DRIVERS
from support.postgres_users import USERS, WAITS_FOR_STANDBY, WITH_STRING, running
from support.settle import until
from support.state_stores import relay

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

each_user = pytest.mark.parametrize("form", USERS)
DURABILITY = [
    pytest.param("synchronous_commit = on", marks=pytest.mark.release),
    "synchronous_commit = off",
    pytest.param("synchronous_commit = local", marks=pytest.mark.release),
    pytest.param("client_min_messages = error", marks=pytest.mark.release),
]


def errors_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


@each_user
async def test_writes_behind_pgbouncer_are_stored_and_log_nothing(pooled, form, caplog):
    async with running(form, pooled) as user:
        for _ in range(8):
            await user.write()
        await user.check()
    assert [record for record in caplog.records if "fsync" not in record.getMessage()] == []


@each_user
async def test_value_that_cannot_be_sent_fails_at_most_its_own_write(site, form):
    async with running(form, site) as user:
        for _ in range(3):
            try:
                await user.write(is_odd=True)
            except OrbitError:
                assert form != "log"  # its records are encoded
            await user.write()
        await user.check()


@each_user
async def test_writes_resume_after_the_sessions_were_terminated(site, form):
    async with running(form, site) as user:
        await site.end_sessions()
        await user.check()


# --- the synchronous standby -------------------------------------------------------------------------


@each_user
@pytest.mark.parametrize("setting", DURABILITY)
async def test_write_waits_for_the_standby_and_does_not_count_if_that_wait_is_cancelled(site, form, setting):
    has_ended = anyio.Event()

    async def write():
        await user.try_to_write()
        has_ended.set()

    site.set_for_login(setting)
    async with running(form, site) as user, anyio.create_task_group() as tasks:
        async with site.absent_standby():
            tasks.start_soon(write)
            for _ in range(3):
                await until(
                    lambda: has_ended.is_set() or site.sql(f"SELECT pg_cancel_backend(pid) {WAITS_FOR_STANDBY}")
                )
                await anyio.wait_all_tasks_blocked()
            await until(lambda: has_ended.is_set() or site.sql(f"SELECT {WAITS_FOR_STANDBY}"))
            assert len(user.acknowledged) == 1
        await user.check()


@each_user
@pytest.mark.parametrize("login", [pytest.param("app", marks=pytest.mark.release), "monday"])
async def test_backends_behind_broken_links_are_terminated_also_with_a_shared_role(site, form, login):
    async def keep_writing():
        while True:
            await user.try_to_write()
            await anyio.sleep(0.01)

    site.login = login
    site.set_for_login("role = app")
    async with relay(site.ports[0]) as link:
        site.ports = [link.port]
        async with running(form, site) as user:
            async with site.absent_standby(), anyio.create_task_group() as tasks:
                tasks.start_soon(keep_writing)
                for _ in range(2):
                    [[pid], *_] = await site.wait_for(f"SELECT pid {WAITS_FOR_STANDBY}")
                    link.reset()
                    await site.wait_for(f"SELECT WHERE NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid = {pid})")
                tasks.cancel_scope.cancel()
            await user.check()


async def test_backend_is_tagged_by_the_comment_of_a_short_or_long_query_but_not_by_its_data(direct):
    query = f"SELECT tag FROM ({BY_COMMENT}) AS marked WHERE pid = pg_backend_pid()"
    with_data = f"{query} AND '{commented('', 5)}' <> ''"
    assert direct.sql(with_data) == [[None]]
    assert direct.sql(commented(with_data, 7)) == [[7]]
    assert direct.sql(commented(with_data + " " * 2_000, 7)) == [[7]]


# --- read-only databases -----------------------------------------------------------------------------


async def check_that_nothing_is_written(user):
    before = user.stored()
    await user.notice_outage()
    assert [await user.try_to_write() for _ in range(3)] == [False] * 3
    await user.site.settled()
    assert user.stored() == before


@each_user
async def test_database_that_is_set_read_only_gets_no_write_until_that_is_undone(site, form, caplog):
    async with running(form, site) as user:
        site.sql(f"ALTER DATABASE {site.name} SET default_transaction_read_only = on")
        await site.end_sessions()
        await check_that_nothing_is_written(user)
        site.sql(f"ALTER DATABASE {site.name} RESET default_transaction_read_only")
        await site.end_sessions()
        await user.check()
    assert form == "store" or "read-only" in caplog.text  # the store's caller gets the cause


@each_user
async def test_server_that_is_set_read_only_by_a_reload_gets_no_write_on_open_connections(site, form):
    async with running(form, site) as user:
        async with site.server_setting("default_transaction_read_only", "on"):
            await check_that_nothing_is_written(user)
        await user.check()


@each_user
async def test_login_that_is_read_only_by_default_stops_all_users_but_the_participant(site, form):
    async with running(form, site) as user:
        site.set_for_login("default_transaction_read_only = on")
        await site.end_sessions()
        if form in DRIVERS:
            await user.check()
            site.sql(f"ALTER DATABASE {site.name} SET default_transaction_read_only = on")
            await site.end_sessions()
        await check_that_nothing_is_written(user)


# --- roles and policies ------------------------------------------------------------------------------


@each_user
async def test_login_that_replaces_another_continues_with_its_tables(site, form):
    for site.login in ("app", "monday"):
        async with running(form, site) as user:
            await user.check()
    assert len(user.stored()) == 4


async def failure_to_open(user, form):
    """Return the error with which another user of the same kind fails to start."""
    with pytest.raises(Exception) as caught:  # noqa: PT011 - a group, if a task group encloses the user
        async with type(user)(user.site).running(form):
            pass
    error = caught.value
    while isinstance(error, ExceptionGroup):
        [error] = error.exceptions
    return error


@each_user
@pytest.mark.parametrize("may_read_policies", [True, False])
async def test_rows_that_row_security_hides_are_not_taken_for_missing_and_the_remedy_works(
    site, form, may_read_policies, caplog
):
    if not may_read_policies:
        site.hide_policies()
    async with running(form, site) as user:
        [key] = user.acknowledged
        site.secure(user.table)
        with pytest.raises(OrbitError):
            await user.finds(key)
        if form in DRIVERS and not may_read_policies:  # it would have to lock the table to notice at its start
            assert not await user.try_to_write()
            report = caplog.text
        else:
            error = await failure_to_open(user, form)
            assert isinstance(error, (StorageError, ConfigurationError))
            report = str(error)
        site.sql(re.search(r"row-level security hides all rows.* (CREATE POLICY .*\(true\))", report)[1])
        await user.check()
        assert await user.finds(key)


@each_user
@pytest.mark.parametrize("may_read_policies", [True, False])
async def test_policy_that_is_dropped_is_noticed_by_open_connections(site, form, may_read_policies):
    if not may_read_policies:
        site.hide_policies()
    async with running(form, site) as user:
        [key] = user.acknowledged
        site.secure(user.table, "TO app USING (true)")
        await site.end_sessions()
        await user.check()
        assert await user.finds(key)
        site.sql(f"DROP POLICY own ON {user.table}")
        with pytest.raises(OrbitError):
            await user.finds(key)
        site.sql(f"ALTER TABLE {user.table} DISABLE ROW LEVEL SECURITY")
        await user.check()
        assert await user.finds(key)


@each_user
async def test_hidden_rows_are_noticed_in_a_parallel_plan(site, form):
    site.hide_policies()
    [[name]] = site.sql("SELECT name FROM pg_settings WHERE name IN ('force_parallel_mode', 'debug_parallel_query')")
    site.set_for_login(f"{name} = on")
    async with running(form, site) as user:
        [key] = user.acknowledged
        site.secure(user.table)
        with pytest.raises(OrbitError):
            await user.finds(key)


@each_user
async def test_policy_with_a_subquery_on_a_hidden_table_counts_without_access_to_the_policies(site, form):
    site.hide_policies()
    site.sql("CREATE TABLE bans (); GRANT SELECT ON bans TO app; ALTER TABLE bans ENABLE ROW LEVEL SECURITY")
    async with running(form, site) as user:
        [key] = user.acknowledged
        site.secure(user.table, "USING (NOT EXISTS (SELECT FROM bans))")
        await site.end_sessions()
        await user.check()
        assert await user.finds(key)


@pytest.mark.parametrize("form", DRIVERS)
async def test_table_that_is_secured_with_a_policy_fails_no_request_of_a_participant(site, form):
    site.hide_policies()
    async with running(form, site) as user:
        [key] = user.acknowledged
        site.sql("DELETE FROM orbit_commits")
        site.secure(user.table, "USING (true)")
        assert not await user.finds(key)


@each_user
async def test_writes_do_not_need_the_catalogs_of_locks_backends_policies_and_languages(site, form):
    site.sql("REVOKE SELECT ON pg_locks, pg_stat_activity, pg_policy, pg_language FROM PUBLIC")
    async with running(form, site) as user:
        await site.end_sessions()
        await user.check()


@pytest.mark.parametrize("form", DRIVERS)
async def test_participant_that_may_not_call_set_config_writes_until_the_server_is_read_only(site, form):
    site.sql("REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC")
    async with running(form, site) as user:
        async with site.server_setting("default_transaction_read_only", "on"):
            await check_that_nothing_is_written(user)
        await user.check()


# --- maintenance -------------------------------------------------------------------------------------


@each_user
@pytest.mark.parametrize("setting", ["statement_timeout = 0", "statement_timeout = '150ms'"])
async def test_write_that_meets_a_locked_table_waits_or_fails_as_retryable(site, form, setting, caplog):
    blocked = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    site.set_for_login(setting)
    async with running(form, site) as user:
        with site.session() as maintenance:
            await run_sync(maintenance.run, f"BEGIN; LOCK {user.table}")
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(user.try_to_write)
                await site.wait_for(blocked)
                if form in DRIVERS:  # the others have timeouts of seconds
                    assert not await user.try_to_write()
                maintenance.run("COMMIT")
        await user.check()
    assert errors_in(caplog) == []


@each_user
async def test_migrations_under_load_fail_no_write_for_good(site, form, caplog):
    async def keep_writing():
        while is_migrating:
            await user.try_to_write()

    async def after_more_writes():
        target = len(user.acknowledged) + 20  # psycopg prepares a statement after five uses
        await until(lambda: len(user.acknowledged) >= target)

    is_migrating = True
    async with running(form, site) as user:
        with site.session() as migration:
            async with anyio.create_task_group() as tasks:
                for _ in range(3):
                    tasks.start_soon(keep_writing)
                for table in ("entries", user.table):
                    for statement in (f"ALTER TABLE {table} ADD COLUMN note text", f"VACUUM FULL {table}"):
                        await after_more_writes()
                        await run_sync(migration.run, statement)
                await after_more_writes()
                is_migrating = False
        await user.check()
    assert errors_in(caplog) == []


# --- sockets -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", WITH_STRING)
async def test_connection_from_a_string_sends_keepalives_before_a_nat_forgets_it(direct, form, monkeypatch):
    from orbit_net._transports.common.postgres import connection

    idle_times, open_socket = [], connection.open_socket
    option = getattr(socket, "TCP_KEEPIDLE", None) or socket.TCP_KEEPALIVE

    def record(*arguments):
        opened = open_socket(*arguments)
        idle_times.append(opened.getsockopt(socket.IPPROTO_TCP, option))
        return opened

    monkeypatch.setattr(connection, "open_socket", record)
    async with running(form, direct):
        assert set(idle_times) == {30}
