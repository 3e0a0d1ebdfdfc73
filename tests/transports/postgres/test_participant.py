"""The conditions of the table that concern only the participant: prepared transactions, and a program's own SQL."""

import logging
import re
from contextlib import suppress
from decimal import Decimal
from types import SimpleNamespace

import anyio
import pytest
from anyio.to_thread import run_sync

from orbit_net.errors import OrbitError, TransactionAborted, TransactionRefused
from orbit_net.transactions import Abort, Commit, TransactionVote, VoteKind
from support.postgres_bank import ANN, BOB, DRIVERS, account, manual_id, nodes, order, prepare
from support.postgres_users import WAITS_FOR_STANDBY
from support.settle import until
from support.state_stores import relay
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

each_driver = pytest.mark.parametrize("driver", DRIVERS)
BLOCKED = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"


def insert(cursor, operation):
    cursor.execute("INSERT INTO entries VALUES (%s)", [str(operation.target_actor.key)])


def keys_in(site):
    return {key for [key] in site.sql("SELECT key FROM entries")}


def abort(identity):
    return Abort(identity, "timed out")


async def decide(node, message, actor=ANN):
    """Send a decision, and return whether it is acknowledged."""
    with suppress(OrbitError):
        return (await node.sender.send_message(actor, message, timeout=HANG)).success
    return False


# --- the synchronous standby -------------------------------------------------------------------------


async def cancel_waits(site, has_ended):
    """Cancel each wait for the standby until a request has ended."""

    def step():
        site.sql(f"SELECT pg_cancel_backend(pid) {WAITS_FOR_STANDBY}")
        return has_ended()

    await until(step)


@each_driver
@pytest.mark.parametrize("route", ["direct", "pooled"])
@pytest.mark.parametrize("decision", [Commit, pytest.param(abort, marks=pytest.mark.release)])
async def test_decision_is_not_acknowledged_without_the_standby_if_the_login_does_not_wait(
    request, route, driver, decision
):
    async def send():
        replies.append(await decide(node, decision(identity)))

    site, identity, replies = request.getfixturevalue(route), manual_id(), []
    site.set_for_login("synchronous_commit = off")
    async with site.absent_standby(), anyio.create_task_group() as tasks:
        site.sql("SET ROLE app; CREATE TABLE orbit_commits (name text PRIMARY KEY); RESET ROLE")
        site.sql(f"BEGIN; SET LOCAL ROLE app; INSERT INTO orbit_commits VALUES ('{identity.to_name(ANN)}')")
        site.sql(f"PREPARE TRANSACTION '{identity.to_name(ANN)}'")
        async with nodes(site.connector(driver), insert) as [node]:
            for attempt in range(2):  # the second finds that the first has taken effect
                tasks.start_soon(send)
                await cancel_waits(site, lambda sent=attempt + 1: len(replies) == sent)
    assert replies == [False, False]


@each_driver
async def test_vote_waits_for_the_standby_although_apply_has_turned_that_off(site, driver):
    def apply(cursor, operation):
        cursor.execute("SET LOCAL synchronous_commit = off; SET LOCAL client_min_messages = error")
        insert(cursor, operation)

    async def vote():
        votes.append((await prepare(node, manual_id(), BOB)).kind)

    votes = []
    async with nodes(site.connector(driver), apply) as [node]:
        await order(node, {ANN: 0})
        async with site.absent_standby(), anyio.create_task_group() as tasks:
            tasks.start_soon(vote)
            await cancel_waits(site, lambda: votes)
    assert votes == [VoteKind.UNCERTAIN]


@each_driver
@pytest.mark.parametrize("setting", ["synchronous_commit = on", "synchronous_commit = off"])
async def test_commit_without_a_standby_takes_three_round_trips_and_one_transaction(site, driver, setting, monkeypatch):
    async def cost_of_ten():
        [[first]] = site.sql("SELECT txid_current()")
        requests.clear()
        for _ in range(10):
            await order(node, {ANN: 0})
        return len(requests), site.sql("SELECT txid_current()")[0][0] - first - 1

    monkeypatch.setattr("orbit_net._transports.transactions.serving.recovery._SCAN_INTERVAL", HANG)
    site.set_for_login(setting)
    async with relay(site.ports[0]) as link:
        site.ports, requests = [link.port], link.requests
        async with nodes(site.connector(driver), lambda cursor, operation: None) as [node]:
            await cost_of_ten()  # opens the connections
            assert await cost_of_ten() == (30, 10)


# --- roles -------------------------------------------------------------------------------------------


async def vote_as(site, driver, login, identity):
    site.login = login
    async with nodes(site.connector(driver), insert) as [node]:
        site.sql("GRANT ALL ON orbit_commits TO app")
        assert await prepare(node, identity) == TransactionVote.yes()


@each_driver
async def test_vote_of_a_former_login_is_finished_by_a_member_of_that_role(direct, driver):
    await vote_as(direct, driver, "app", identity := manual_id())
    direct.login = "monday"
    async with nodes(direct.connector(driver), insert) as [node]:
        assert await decide(node, Commit(identity))
        await order(node, {BOB: 0})
    assert keys_in(direct) == {"ann", "bob"}


@each_driver
async def test_logins_that_share_a_role_finish_each_others_votes(site, driver):
    for site.login in ("monday", "tuesday"):
        site.set_for_login("role = app")
    await vote_as(site, driver, "monday", identity := manual_id())
    site.login = "tuesday"
    async with nodes(site.connector(driver), insert) as [node]:
        assert await decide(node, Commit(identity))
    assert keys_in(site) == {"ann"}


@each_driver
async def test_vote_of_an_unrelated_login_is_finished_after_the_grant_that_the_log_names(direct, driver, caplog):
    await vote_as(direct, driver, "monday", identity := manual_id())
    direct.login = "tuesday"
    async with nodes(direct.connector(driver), insert) as [node]:
        assert not await decide(node, Commit(identity))
        direct.sql(re.search(r"only the role monday.* run: (GRANT .*)", caplog.text)[1])
        try:
            assert await decide(node, Commit(identity))
        finally:
            direct.sql("REVOKE monday FROM tuesday")
    assert keys_in(direct) == {"ann"}
    assert "Traceback" not in caplog.text


@each_driver
async def test_vote_of_another_role_behind_a_pooler_is_finished_by_the_sql_that_the_log_names(pooled, driver, caplog):
    await vote_as(pooled, driver, "app", identity := manual_id())
    pooled.login = "monday"
    async with nodes(pooled.connector(driver), insert) as [node]:
        assert not await decide(node, Commit(identity))
        with pooled.session() as administrator:
            for statement in re.search(r"behind a pooler.* run: (.*); and then: (.*)", caplog.text).groups():
                administrator.run(statement)
        assert await decide(node, Commit(identity))
    assert keys_in(pooled) == {"ann"}


LEDGER = """
    CREATE TABLE lines (tenant name DEFAULT current_user, booking text, amount bigint);
    CREATE TABLE invoices (booking text, amount bigint);
    GRANT ALL ON lines, invoices TO PUBLIC;
    ALTER TABLE lines ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON lines USING (tenant = current_user);
    CREATE FUNCTION balanced() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF (SELECT sum(amount) FROM lines WHERE booking = NEW.booking) <> 0 THEN RAISE check_violation; END IF;
        RETURN NULL;
    END $$;
    CREATE FUNCTION post() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO lines (booking, amount) VALUES (NEW.booking, -NEW.amount);
        INSERT INTO lines (booking, amount) VALUES (NEW.booking, NEW.amount);
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER balanced AFTER INSERT ON lines INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION balanced();
    CREATE CONSTRAINT TRIGGER post AFTER INSERT ON invoices INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION post()
"""
"""Each tenant sees its own lines, which must sum to zero. An invoice posts two, and is balanced only after both."""


def book(cursor, operation):
    role, table, amounts = operation.operation_data
    if role:
        cursor.execute(role)
    for amount in amounts:
        values = [str(operation.target_actor.key), amount]
        cursor.execute(f"INSERT INTO {table} (booking, amount) VALUES (%s, %s)", values)


@each_driver
async def test_deferred_trigger_checks_the_rows_of_the_role_that_apply_has_set(site, driver):
    site.sql(LEDGER)
    site.login = "monday"
    async with nodes(site.connector(driver), book) as [node]:
        await order(node, {ANN: ["SET LOCAL ROLE app", "lines", [-30, 30]]})
        with pytest.raises(TransactionAborted, match="23514"):
            await order(node, {BOB: ["SET LOCAL ROLE app", "lines", [-30, 100]]})
        await site.settled()
    assert site.sql("SELECT count(*), sum(amount) FROM lines") == [[2, 0]]


@each_driver
async def test_deferred_trigger_may_write_rows_that_are_valid_only_together(direct, driver):
    direct.sql(LEDGER)
    direct.login = "monday"
    async with nodes(direct.connector(driver), book) as [node]:
        await order(node, {ANN: ["SET LOCAL ROLE app", "invoices", [30]]})
        direct.sql("""
            CREATE OR REPLACE FUNCTION post() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                INSERT INTO lines (booking, amount) VALUES (NEW.booking, NEW.amount);
                RETURN NULL;
            END $$
        """)
        with pytest.raises(TransactionAborted, match="23514"):
            await order(node, {BOB: ["SET LOCAL ROLE app", "invoices", [30]]})
        await direct.settled()
    assert direct.sql("SELECT count(*), sum(amount) FROM lines") == [[2, 0]]


@each_driver
async def test_rows_that_a_deferred_trigger_writes_keep_their_deferred_constraints(direct, driver):
    direct.sql(LEDGER)
    direct.login = "monday"
    async with nodes(direct.connector(driver), book, connections=1) as [node]:
        for number, role in enumerate(["SET LOCAL ROLE app", "", "SET ROLE app", ""]):
            await order(node, {account(str(number)): [role, "invoices", [30]]})
        await direct.settled()
    tenants = direct.sql("SELECT DISTINCT booking, tenant::text FROM lines ORDER BY booking")
    assert [tenant for _, tenant in tenants] == ["app", "monday", "app", "monday"]


async def test_decisions_for_the_role_of_apply_do_not_each_cause_an_error_in_the_database(direct):
    def connect():
        def cursor(*args, **options):
            def execute(*statement):
                try:
                    return plain_execute(*statement)
                except Exception as error:
                    errors.append(error)
                    raise

            plain = plain_cursor(*args, **options)
            plain_execute, plain.execute = plain.execute, execute
            return plain

        connection = direct.connector("pg8000")()
        plain_cursor, connection.cursor = connection.cursor, cursor
        return connection

    errors = []
    direct.sql(LEDGER)
    direct.login = "monday"
    async with nodes(connect, book) as [node]:
        for _ in range(10):
            await order(node, {ANN: ["SET LOCAL ROLE app", "invoices", [30]]})
        await direct.settled()
    assert direct.sql("SELECT count(*) FROM invoices") == [[10]]
    [[version]] = direct.sql("SHOW server_version_num")
    # One for each connection that decides. From PostgreSQL 18, the vote belongs to the connection's own role.
    assert len(errors) in (range(1, 5) if int(version) < 180_000 else [0])


@each_driver
async def test_deferred_trigger_may_write_a_row_before_the_one_that_it_refers_to(direct, driver):
    direct.sql(LEDGER)
    direct.sql("""
        CREATE TABLE bookings (id text PRIMARY KEY);
        CREATE TABLE notes (booking text REFERENCES bookings INITIALLY DEFERRED);
        GRANT ALL ON bookings, notes TO PUBLIC;
        CREATE OR REPLACE FUNCTION post() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO notes VALUES (NEW.booking);
            INSERT INTO bookings SELECT NEW.booking WHERE NEW.amount > 0;
            RETURN NULL;
        END $$
    """)
    direct.login = "monday"
    async with nodes(direct.connector(driver), book) as [node]:
        await order(node, {ANN: ["SET LOCAL ROLE app", "invoices", [30]]})
        with pytest.raises(TransactionAborted, match="23503"):
            await order(node, {BOB: ["SET LOCAL ROLE app", "invoices", [0]]})
        await direct.settled()
    assert direct.sql("SELECT count(*) FROM notes") == [[1]]


@each_driver
async def test_trigger_on_a_row_that_a_deferred_trigger_writes_runs_after_that_trigger(direct, driver):
    direct.sql(LEDGER)
    direct.sql("""
        CREATE TABLE totals (booking text, amount bigint);
        GRANT ALL ON totals TO PUBLIC;
        CREATE OR REPLACE FUNCTION balanced() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO totals SELECT NEW.booking, sum(amount) FROM lines WHERE booking = NEW.booking;
            RETURN NULL;
        END $$
    """)
    direct.login = "monday"
    async with nodes(direct.connector(driver), book) as [node]:
        await order(node, {ANN: ["SET LOCAL ROLE app", "invoices", [30]]})
        await direct.settled()
    assert direct.sql("SELECT amount FROM totals") == [[0], [0]]


@each_driver
async def test_deferred_trigger_may_outlast_the_statement_timeout_as_in_a_commit(site, driver):
    site.sql(LEDGER)
    site.sql("""
        CREATE OR REPLACE FUNCTION post() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_sleep(0.4);
            RETURN NULL;
        END $$
    """)
    site.login = "monday"
    site.set_for_login("statement_timeout = '300ms'")
    async with nodes(site.connector(driver), book) as [node]:
        await order(node, {ANN: ["SET LOCAL ROLE app", "invoices", [30]]})
        await site.settled()
    assert site.sql("SELECT amount FROM invoices") == [[30]]


REVOKED = {
    "nothing": "SELECT",
    "track_counts": "ALTER ROLE monday IN DATABASE {} SET track_counts = off",
    "plpgsql": "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC",
    "pg_trigger": "REVOKE SELECT ON pg_trigger FROM PUBLIC",
}
RESTORED = "GRANT USAGE ON LANGUAGE plpgsql TO PUBLIC; GRANT SELECT ON pg_trigger TO PUBLIC"


@pytest.mark.parametrize("revoked", REVOKED)
@pytest.mark.parametrize("route", ["direct", "pooled"])
async def test_deferred_trigger_runs_as_the_role_of_apply_or_the_vote_is_no(request, route, revoked):
    def apply(cursor, operation):
        book(cursor, operation)
        if operation.target_actor == remedied:
            cursor.execute("SET CONSTRAINTS ALL IMMEDIATE; RESET ROLE")

    async def outcome(actor, role, table, amounts):
        try:
            await order(node, {actor: [role, table, amounts]})
        except TransactionAborted as error:
            return re.search("23514|cannot run as the role|$", str(error))[0]
        return "committed"

    site, remedied, role = request.getfixturevalue(route), account("remedied"), "SET LOCAL ROLE app"
    site.sql(LEDGER)
    site.sql("""
        CREATE TABLE audit (who name DEFAULT current_user, id serial UNIQUE INITIALLY DEFERRED);
        GRANT ALL ON audit, audit_id_seq TO PUBLIC;
        CREATE OR REPLACE FUNCTION post() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO audit DEFAULT VALUES;
            RETURN NULL;
        END $$
    """)
    site.sql(REVOKED[revoked].format(site.name))
    site.login = "monday"
    await site.end_sessions()
    [[version]] = site.sql("SHOW server_version_num")
    is_limited = route == "pooled" and int(version) < 180_000
    refused = "cannot run as the role"
    try:
        async with nodes(site.connector("string"), apply) as [node]:
            is_blind = is_limited and revoked in ("plpgsql", "pg_trigger")
            assert await outcome(ANN, role, "lines", [-30, 30]) == (refused if is_blind else "committed")
            assert await outcome(BOB, role, "lines", [-30, 100]) == (refused if is_blind else "23514")
            assert await outcome(ANN, role, "invoices", [30]) == (refused if is_limited else "committed")
            assert await outcome(remedied, role, "invoices", [30]) == "committed"
            assert site.sql("SELECT DISTINCT who::text FROM audit") == [["app"]]
            assert await outcome(ANN, "", "invoices", [30]) == "committed"
            await site.settled()
    finally:
        site.sql(f"{RESTORED}; ALTER ROLE monday IN DATABASE {site.name} RESET track_counts")
        await site.end_sessions()


# --- maintenance -------------------------------------------------------------------------------------


@each_driver
@pytest.mark.parametrize("is_secured", [False, True])
async def test_vacuum_full_that_waits_for_a_vote_does_not_keep_its_decision_from_a_connection(site, driver, is_secured):
    holder = manual_id()
    async with nodes(site.connector(driver), insert, lock_timeout=HANG) as [node]:
        if is_secured:
            site.hide_policies()
            site.secure("orbit_commits", "USING (true)")
        await prepare(node, holder)
        await site.end_sessions()  # so that the decisions need new connections
        with site.session() as maintenance:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(run_sync, maintenance.run, "VACUUM FULL orbit_commits")
                await site.wait_for(f"SELECT {BLOCKED}")
                for _ in range(5):  # each reads the table, and there are four connections
                    tasks.start_soon(decide, node, abort(manual_id()), BOB)
                await site.wait_for(f"SELECT count(*) {BLOCKED} HAVING count(*) > 1")
                assert await decide(node, Commit(holder))
    assert keys_in(site) == {"ann"}


@each_driver
async def test_decisions_go_on_in_a_database_that_is_set_read_only(site, driver):
    async with nodes(site.connector(driver), insert) as [node]:
        await prepare(node, identity := manual_id())
        site.sql(f"ALTER DATABASE {site.name} SET default_transaction_read_only = on")
        await site.end_sessions()
        assert await decide(node, Commit(identity))
    assert keys_in(site) == {"ann"}


async def test_connection_of_psycopg_that_is_set_read_write_is_exempt_from_a_read_only_default(site):
    def connect():
        connection = site.connector("psycopg")()
        connection.read_only = False
        return connection

    site.sql(f"ALTER DATABASE {site.name} SET default_transaction_read_only = on")
    await site.end_sessions()
    async with nodes(connect, insert) as [node]:
        await order(node, {ANN: 0})
        await site.settled()
    assert keys_in(site) == {"ann"}


async def test_connection_of_psycopg_may_wrap_its_cursors(site):
    def connect():
        def cursor(*args, **options):
            plain = plain_cursor(*args, **options)
            return SimpleNamespace(execute=plain.execute, fetchall=plain.fetchall, close=plain.close)

        connection = site.connector("psycopg")()
        plain_cursor, connection.cursor = connection.cursor, cursor
        return connection

    async with nodes(connect, insert) as [node]:
        await order(node, {ANN: 0})
    assert keys_in(site) == {"ann"}


async def test_connection_that_loads_floats_as_decimals_works_with_a_statement_timeout(site):
    def connect():
        connection = site.connector("pg8000")()
        connection.register_in_adapter(701, Decimal)
        return connection

    site.set_for_login("statement_timeout = '30s'")
    async with nodes(connect, insert) as [node]:
        await order(node, {ANN: 0})
        await site.settled()
    assert keys_in(site) == {"ann"}


@each_driver
async def test_wait_for_an_actor_or_a_row_is_retryable_under_a_short_statement_timeout(site, driver):
    site.set_for_login("statement_timeout = '300ms'")
    async with nodes(site.connector(driver), lambda cursor, _: cursor.execute("INSERT INTO entries VALUES ('')")) as [
        node
    ]:
        await prepare(node, manual_id())
        for actor in (ANN, BOB):
            with pytest.raises(TransactionAborted) as caught:
                await order(node, {actor: 0})
            assert caught.value.retryable


@each_driver
async def test_apply_that_raises_the_statement_timeout_waits_for_a_lock_beyond_that_of_the_login(direct, driver):
    def apply(cursor, operation):
        cursor.execute("SET LOCAL statement_timeout = 0")
        try:
            cursor.execute("SELECT pg_advisory_xact_lock(1)")
        except Exception as error:
            raise RuntimeError("the account is busy") from error
        insert(cursor, operation)

    direct.set_for_login("statement_timeout = '300ms'")
    direct.sql("SELECT pg_advisory_lock(1)")
    async with nodes(direct.connector(driver), apply, lock_timeout=HANG) as [node], anyio.create_task_group() as tasks:
        tasks.start_soon(order, node, {ANN: 0})
        await direct.wait_for(f"SELECT {BLOCKED} AND query_start < clock_timestamp() - interval '400ms'")
        direct.sql("SELECT pg_advisory_unlock(1)")
    assert keys_in(direct) == {"ann"}


@each_driver
async def test_slow_statement_is_repeated_with_its_original_data_and_then_final(site, driver):
    calls = []

    def apply(cursor, operation):
        calls.append(operation.operation_data.pop("seconds"))
        cursor.execute("SELECT pg_sleep(60)")

    site.set_for_login("statement_timeout = '300ms'")
    async with nodes(site.connector(driver), apply) as [node]:
        with pytest.raises(TransactionAborted) as caught:
            await order(node, {ANN: {"seconds": 60}})
    assert not caught.value.retryable
    assert calls == [60, 60]


@each_driver
async def test_slow_apply_commits_if_pg_locks_is_revoked(direct, driver, caplog):
    def apply(cursor, operation):
        cursor.execute("SELECT pg_advisory_xact_lock(1)")
        insert(cursor, operation)

    refused = "SELECT FROM pg_stat_activity WHERE query LIKE '%WITH locks%' AND usename = 'app'"
    direct.sql("REVOKE SELECT ON pg_locks FROM PUBLIC; SELECT pg_advisory_lock(1)")
    async with nodes(direct.connector(driver), apply, lock_timeout=HANG) as [node], anyio.create_task_group() as tasks:
        tasks.start_soon(order, node, {ANN: 0})
        await direct.wait_for(refused)
        direct.sql("SELECT pg_advisory_unlock(1)")
    assert (keys_in(direct), caplog.messages) == ({"ann"}, [])


# --- drivers -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("threshold", [0, 1, None])
async def test_psycopg_commits_with_any_prepare_threshold_and_across_a_new_column(site, threshold):
    def apply(cursor, operation):
        cursor.execute("SELECT * FROM entries")
        insert(cursor, operation)

    async with nodes(site.connector("psycopg", prepare_threshold=threshold), apply) as [node]:
        for number in range(6):
            await order(node, {account(str(number)): 0})
            if number == 3:
                await site.settled()
                site.sql("ALTER TABLE entries ADD COLUMN note text")
    assert len(keys_in(site)) == 6


@pytest.mark.parametrize("driver", ["string", "pg8000"])
@pytest.mark.parametrize(
    "statement",
    [("SELECT %s::date", ["infinity"]), ("SELECT %s::json", ["1" * 5_000])],
    ids=["infinity", "digits"],
)
async def test_error_of_pg8000_for_a_value_is_final_whether_apply_hides_or_translates_it(direct, driver, statement):
    def apply(cursor, operation):
        insert(cursor, operation)
        try:
            if operation.operation_data:
                cursor.execute(*statement)
        except (OrbitError, ValueError):
            if operation.operation_data == "translate":
                raise TransactionRefused("invalid note") from None

    async with nodes(direct.connector(driver), apply, connections=1) as [node]:
        for reaction, cause in (("hide", "has ignored an error of pg8000"), ("translate", "invalid note")):
            with pytest.raises(TransactionAborted, match=cause) as caught:
                await order(node, {ANN: reaction})
            assert not caught.value.retryable
        await order(node, {BOB: None})
    assert keys_in(direct) == {"bob"}


@each_driver
async def test_foreign_table_is_named_as_the_cause(direct, driver, caplog):
    direct.sql(f"""
        CREATE EXTENSION postgres_fdw;
        CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw
            OPTIONS (host '127.0.0.1', port '{direct.server.port}', dbname '{direct.name}');
        CREATE USER MAPPING FOR PUBLIC SERVER other OPTIONS (user 'app', password_required 'false');
        CREATE FOREIGN TABLE remote (key text) SERVER other OPTIONS (table_name 'entries');
        GRANT ALL ON remote TO app
    """)
    async with nodes(direct.connector(driver), lambda cursor, _: cursor.execute("TABLE remote")) as [node]:
        with pytest.raises(TransactionAborted, match="uses a foreign table"):
            await order(node, {ANN: 0})
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
