"""The three users of PostgreSQL behind one interface, and a database on which a test acts as their operator."""

import time
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from decimal import Decimal
from functools import partial
from itertools import count

import anyio

from orbit_net._actors.state.store import Write
from orbit_net.errors import OrbitError, TransactionAborted
from orbit_net.transactions import StateKind, TransactionConfig
from support.by_hand import actor, run_transaction
from support.postgres_bank import DRIVERS, account, fast_server, nodes, order
from support.postgres_server import PASSWORD
from support.settle import until
from support.shared_log import no_replicas
from support.state_stores import store_of
from support.timeouts import HANG

USERS = ("store", "log", *DRIVERS)
"""The state store, the shared log, and the participant with each form of ``connect``."""
WITH_STRING = USERS[:3]
LOGINS = ("app", "monday", "tuesday")
"""``app`` owns each database, and the others are its members. None is a superuser."""
WAITS_FOR_STANDBY = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'SyncRep'"
_OTHERS = """
    FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND usename <> current_user
"""
_RESET = f"""
    {"".join(f"ALTER ROLE {login} IN DATABASE site RESET ALL; " for login in LOGINS)}ALTER DATABASE site RESET ALL;
    DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION app;
    GRANT SELECT ON pg_locks, pg_stat_activity, pg_policy, pg_language TO PUBLIC;
    GRANT EXECUTE ON FUNCTION set_config TO PUBLIC;
    SET ROLE app; CREATE TABLE entries (key text PRIMARY KEY, details jsonb); RESET ROLE
"""
"""Creating and deleting a database costs more than most tests."""
_CONFIG = TransactionConfig(resend_initial=0.02, resend_max=0.2)
_numbers = count()


@contextmanager
def server_with_logins(**options):
    with fast_server(**options) as server:
        logins = "CREATE ROLE app LOGIN; CREATE ROLE monday LOGIN IN ROLE app; CREATE ROLE tuesday LOGIN IN ROLE app"
        with Site.session_on(server, "postgres") as session:
            session.run(logins)
            session.run("CREATE DATABASE site OWNER app")
        yield server


class Site:
    """An emptied database, and a superuser's session in it. ``ports`` and ``login`` are those for the next user."""

    name = "site"

    def __init__(self, server):
        self.server = server
        self.ports = [server.port]
        self.login = "app"
        self._session = self.session().thing
        self.sql(_RESET)

    @staticmethod
    def session_on(server, database, timeout=HANG):
        """Return the context manager of a superuser's connection, which no fence and no standby holds up."""
        from pg8000.native import Connection

        options = {"options": "-c synchronous_commit=local -c default_transaction_read_only=off"}
        place = {"host": "127.0.0.1", "port": server.port, "database": database}
        return closing(Connection("orbit", ssl_context=False, timeout=timeout, startup_params=options, **place))

    def session(self):
        return self.session_on(self.server, self.name)

    def sql(self, statement):
        return self._session.run(statement)

    def follow(self, server):
        """Continue on another server."""
        self.server = server
        with suppress(Exception):
            self._session.close()
        self._session = self.session().thing

    def close(self):
        while self.sql(f"SELECT pg_terminate_backend(pid) {_OTHERS}"):
            time.sleep(0.002)
        for [name] in self.sql("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"):
            self.sql(f"ROLLBACK PREPARED '{name}'")
        self._session.close()

    def connector(self, form, **options):
        """Return a connection string, or for a driver's name a function that connects."""
        hosts, ports = ",".join("127.0.0.1" for _ in self.ports), ",".join(map(str, self.ports))
        text = f"host={hosts} port={ports} dbname={self.name} user={self.login} password={PASSWORD} sslmode=disable"
        if form == "psycopg":
            from psycopg import connect

            attributes = "primary" if len(self.ports) > 1 else "any"
            return partial(connect, text, target_session_attrs=attributes, **options)
        return partial(self._connect_pg8000, self.login, list(self.ports)) if form == "pg8000" else text

    def _connect_pg8000(self, login, ports):
        from pg8000.dbapi import InterfaceError, connect

        options = {"database": self.name, "password": PASSWORD, "ssl_context": False, "timeout": HANG}
        for port in ports[:-1]:
            with suppress(InterfaceError):
                return connect(login, host="127.0.0.1", port=port, **options)
        return connect(login, host="127.0.0.1", port=ports[-1], **options)

    def set_for_login(self, setting):
        self.sql(f"ALTER ROLE {self.login} IN DATABASE {self.name} SET {setting}")

    def hide_policies(self):
        self.sql("REVOKE SELECT ON pg_policy FROM PUBLIC")

    def secure(self, table, policy=None):
        """Enable row-level security, also for the table's owner. ``policy`` is the text of the policy ``own``."""
        if policy:
            self.sql(f"CREATE POLICY own ON {table} {policy}")
        self.sql(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")

    async def wait_for(self, query):
        """Poll until a query returns a row, and return its rows."""
        with anyio.fail_after(HANG):
            while not (rows := self.sql(query)):
                await anyio.sleep(0.01)
        return rows

    async def end_sessions(self):
        """Terminate the users' backends, and wait until they are gone."""
        ended = [pid for pid, _ in self.sql(f"SELECT pid, pg_terminate_backend(pid) {_OTHERS}")]
        await self.wait_for(f"SELECT count(*) {_OTHERS} AND pid = ANY (ARRAY{ended}::int[]) HAVING count(*) = 0")

    async def settled(self):
        """Wait until nothing is prepared."""
        await self.wait_for(
            "SELECT WHERE NOT EXISTS (SELECT FROM pg_prepared_xacts WHERE database = current_database())"
        )

    @asynccontextmanager
    async def server_setting(self, name, value):
        """Change a setting of the whole server by a reload."""
        await self._reload(f"ALTER SYSTEM SET {name} = '{value}'")
        try:
            yield
        finally:
            with anyio.CancelScope(shield=True):
                await self._reload(f"ALTER SYSTEM RESET {name}")

    async def _reload(self, statement):
        self.sql(statement)
        [[loaded]] = self.sql("SELECT pg_conf_load_time()::text")
        self.sql("SELECT pg_reload_conf()")
        await self.wait_for(f"SELECT WHERE pg_conf_load_time() > '{loaded}'")

    @asynccontextmanager
    async def absent_standby(self):
        """Require a synchronous standby, where there is none. Leaving the block ends all waits for it."""
        async with self.server_setting("synchronous_standby_names", "absent"):
            waits = "FROM pg_stat_activity WHERE datname = 'postgres' AND wait_event = 'SyncRep'"
            while not self.sql(f"SELECT pg_terminate_backend(pid) {waits}"):  # the checkpointer switches it on
                with suppress(Exception), self.session_on(self.server, "postgres", timeout=0.05) as probe:
                    probe.run("SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'probe', '')")
            yield


class User:
    """A running user. Each :meth:`write` stores a new key, and ``acknowledged`` has the successful ones."""

    table = keys = ""

    def __init__(self, site):
        self.site = site
        self.acknowledged = set()

    async def write(self, *, is_odd=False):
        """Make one attempt. With ``is_odd``, the value is one that PostgreSQL or the driver cannot take."""
        self.acknowledged.add(await self._write(f"k{next(_numbers)}", is_odd))

    async def try_to_write(self):
        """Return whether one attempt succeeds. An abort must be retryable."""
        try:
            await self.write()
        except OrbitError as error:
            if isinstance(error, TransactionAborted) and not error.retryable:
                raise
            return False
        return True

    async def write_with_retries(self):
        with anyio.fail_after(HANG):
            while not await self.try_to_write():
                await anyio.sleep(0.01)

    async def notice_outage(self):
        """Wait until a new write cannot be in doubt."""

    def stored(self):
        return {key for [key] in self.site.sql(self.keys)}

    async def check(self):
        """Check that writes succeed, and that none is missing that was acknowledged."""
        await self.write_with_retries()
        await self.site.settled()
        assert self.acknowledged <= self.stored()


class StateStore(User):
    table = "orbit_actors"
    keys = "SELECT actor FROM orbit_actors"

    @asynccontextmanager
    async def running(self, form):
        async with store_of(state={"postgres": self.site.connector(form), "timeout": 5}) as self._store:
            await self._store.prepare()
            yield

    async def _write(self, key, is_odd):
        await self._store.commit([Write(f"A/{key}", 0, 0, b"\0" if is_odd else b"1")])
        return f"A/{key}"

    async def finds(self, key):
        return await self._store.load(key) is not None


class SharedLog(User):
    table = "orbit_decisions"
    keys = "SELECT id::text FROM orbit_decisions"

    @asynccontextmanager
    async def running(self, form):
        self._ids = {}
        async with no_replicas(self.site.connector(form)) as shop:
            self._node = await shop.start(listens=True)
            yield

    async def _write(self, key, is_odd):
        begun = []
        await run_transaction(self._node, {actor("b", f"{key}\0'\\" if is_odd else key): 1}, begun=begun.append)
        self._ids[begun[0].id] = begun[0]
        return begun[0].id

    async def notice_outage(self):
        await until(lambda: not self._node.coordinator.serving)

    async def finds(self, key):
        """Ask the log, as another replica does."""
        state = await self._node.coordinator._engine._read(self._ids[key])
        return state.kind in (StateKind.COMMITTING, StateKind.COMMITTED)


class Participant(User):
    table = "orbit_commits"
    keys = "SELECT key FROM entries"

    @asynccontextmanager
    async def running(self, form):
        self._ids = {}
        async with nodes(self.site.connector(form), self._apply, config=_CONFIG, lock_timeout=0.2) as [self._node]:
            yield

    @staticmethod
    def _apply(cursor, operation):
        details = {"fee": Decimal("0.30")} if operation.operation_data else "{}"
        cursor.execute("SELECT * FROM entries LIMIT 1")  # psycopg prepares it, with its columns
        cursor.execute("INSERT INTO entries VALUES (%s, %s)", [str(operation.target_actor.key), details])

    async def _write(self, key, is_odd):
        self._ids[key] = (await order(self._node, {account(key): is_odd})).id
        return key

    async def finds(self, key):
        """Ask the database, as a repeated Commit does."""
        participant = self._node._branch_recovery.hosted.find(account(key))
        return await participant.get_transaction_state(self._ids[key]) is not None


@asynccontextmanager
async def running(form, site):
    """Yield a :class:`User` that is one of :data:`USERS`, after its first write."""
    user = {"store": StateStore, "log": SharedLog}.get(form, Participant)(site)
    async with user.running(form):
        await user.write()
        await site.settled()
        yield user
