"""Replicas of the coordinator ``app`` in one process, with their log in a real PostgreSQL server."""

from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager
from itertools import count
from threading import Event

import anyio

from orbit_net.errors import StorageError, TransactionError
from orbit_net.server import Server
from orbit_net.transactions import ParticipantConfig, TransactionNode
from support.by_hand import APP, CHECKING, SAVINGS, run_transaction, running
from support.postgres_server import PASSWORD
from support.timeouts import HANG

ASKING = ParticipantConfig(ask_initial=0.1, ask_max=0.2)
TRANSFER = {CHECKING: -1, SAVINGS: 1}
_REPLICAS = "orbit_net._transports.transactions.replicas"
_schemas = count()


async def eventually(condition):
    """Poll a condition that depends on the database."""
    with anyio.fail_after(HANG):
        while not condition():
            await anyio.sleep(0.01)


def connect(server, database="postgres"):
    """Return a context manager for a connection, whose ``run`` is much faster than psql."""
    from pg8000.native import Connection

    options = {"host": "127.0.0.1", "port": server.port, "database": database, "ssl_context": False}
    return closing(Connection("orbit", password=PASSWORD, **options))


@contextmanager
def emptied(server):
    """Yield a connection to the database ``postgres``, which gets a new and empty default schema."""
    with connect(server) as connection:
        connection.run(f"ALTER SCHEMA public RENAME TO former{next(_schemas)}; CREATE SCHEMA public")
        yield connection


def sweep_often(monkeypatch):
    """Shorten the timers. A slot is then fenced only when a test has set back the time of its last round."""
    from orbit_net._transports.transactions.replicas import rounds, schema

    monkeypatch.setattr(f"{_REPLICAS}.coordinator._SWEEP_INTERVAL", 0.03)
    monkeypatch.setattr(f"{_REPLICAS}.coordinator._RECONNECT", 0.02)
    monkeypatch.setattr(f"{_REPLICAS}.coordinator.SILENCE", 0.0)
    monkeypatch.setattr(schema, "FENCE", replaced(schema.FENCE, f"> {rounds.SILENCE}", "> 1000"))


def retain(monkeypatch, number):
    """Have each slot keep only so many finished commits."""
    from orbit_net._transports.transactions.replicas import schema

    monkeypatch.setattr(schema, "PRUNE", replaced(schema.PRUNE, "OFFSET 1000", f"OFFSET {number}"))


def replaced(text, old, new):
    assert text.count(old) == 1, f"{old!r} is not in this text once: {text}"
    return text.replace(old, new)


class Shop:
    """The replicas ``one`` and ``other``, and the participants' nodes ``b`` and ``c``.

    Only ``other`` listens. ``id`` and ``result`` are those of the last transfer.
    """

    def __init__(self, world, stack, url):
        self.world = world
        self.url = url
        self.one = self.other = self.id = self.result = None
        self._stack = stack
        self._stalled, self._woken = Event(), Event()

    async def start(self, url=None, *, hosts=None, listens=False):
        """Start a replica. ``hosts`` is its participant for the actor type ``app``."""
        pool = await self._stack.enter_async_context(self.world.pool())
        node = TransactionNode(APP, self.world.resolver, pool=pool, shared_log=url or self.url)
        if hosts is not None:
            node.register("app", hosts)
        await self._stack.enter_async_context(node)
        if listens:
            server = await self._stack.enter_async_context(Server([node.service]))
            self.world.network.serve("app:1", server.serve_stream)
            self.world.network.down.discard("app:1")
        self._stack.callback(self._woken.set)
        return node

    async def transfer(self, node, changes=TRANSFER):
        """Return the kind of the final state, or the error."""

        def begun(identity):
            self.id = identity

        self.result = None
        try:
            await run_transaction(node, changes, begun=begun)
        except TransactionError as error:
            self.result = error
        else:
            self.result = await self.state(node)
        return self.result

    async def stall(self, changes=TRANSFER, *, has_written, loses_response=False):
        """Start a transfer on ``one``, and stop its thread in the round that records the commit."""
        log = self.one.coordinator._engine._shared_log
        run = log._run

        def stalling(work):
            if not work.decided:
                return run(work)
            del log._run
            result = run(work) if has_written else None
            self._stalled.set()
            self._woken.wait(HANG)
            if loses_response:
                log._disconnect()
                raise StorageError("the connection was lost")
            return result if has_written else run(work)

        log._run = stalling
        self.world.tasks.start_soon(self.transfer, self.one, changes)
        await eventually(self._stalled.is_set)

    def resume(self):
        """Let the stalled round continue."""
        self._woken.set()

    async def wake(self):
        """Let the stalled round continue, and return the result of its transfer."""
        self.resume()
        await eventually(lambda: self.result is not None)
        return self.result

    async def fence(self, database):
        """Make the slot of the last transfer look silent, until a replica has fenced it."""
        slot = f"log_id = {self.id.log_id}"
        database.run(f"UPDATE orbit_slots SET seen = 'epoch' WHERE {slot}")
        await eventually(lambda: database.run(f"SELECT 1 FROM orbit_slots WHERE {slot} AND NOT is_held"))

    async def take_slot(self, database):
        """Start a replica in the fenced slot of the last transfer."""
        database.run(f"UPDATE orbit_slots SET seen = 'epoch' WHERE log_id = {self.id.log_id}")
        node = await self.start()
        assert node.coordinator._engine._core.log_id == self.id.log_id
        return node

    async def state(self, node):
        return (await node.coordinator.get_transaction_state(self.id)).kind

    async def reports(self, kind, node=None):
        """Wait until a replica, by default ``other``, reports this state of the last transfer."""
        with anyio.fail_after(HANG):
            while await self.state(node or self.other) is not kind:
                await anyio.sleep(0.01)

    async def balances(self):
        """Return the balances, once nothing is in doubt."""
        await eventually(lambda: not self.world.in_doubt())
        return self.world.balance(CHECKING), self.world.balance(SAVINGS)


@asynccontextmanager
async def no_replicas(url, participant_config=ASKING):
    """Yield a :class:`Shop` that has only its participants."""
    async with running() as world, AsyncExitStack() as stack:
        for name in "bc":
            await world.start(name, participant_config=participant_config)
        yield Shop(world, stack, url)


@asynccontextmanager
async def two_replicas(url, hosts=None):
    """Yield a :class:`Shop` whose replicas are running."""
    async with no_replicas(url) as shop:
        shop.one = await shop.start(hosts=hosts)
        shop.other = await shop.start(hosts=hosts, listens=True)
        yield shop
