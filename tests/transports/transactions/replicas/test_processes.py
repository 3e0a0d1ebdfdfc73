"""Replicas as real processes with the real timers, which are killed and frozen."""

import signal
import time
from contextlib import ExitStack, suppress

import anyio
import pytest

from orbit_net._transports.transactions.convert import TransactionIdConverter, TransactionStateConverter
from orbit_net.client import Channel
from orbit_net.errors import TransactionInDoubt
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import TransactionStatusRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.transactions import StateKind, TransactionId, TransactionNode
from support.etcd_server import free_ports
from support.postgres_server import postgres, replicated
from support.releases import COMMITS, check_out
from support.replica_processes import CALLERS, KEYS, actor, processes, resolver_of
from support.shared_log import connect, eventually
from support.timeouts import HANG

pytestmark = [
    pytest.mark.slow,
    pytest.mark.once,
    pytest.mark.anyio,
    pytest.mark.posix("processes are frozen and killed by signals"),
    pytest.mark.parametrize("anyio_backend", ["asyncio"]),
]

LIMITS = {"SIGKILL": 15, "SIGSTOP": 30}
"""Seconds within which the locks are released."""
LOCKS = """
    SELECT 1 FROM pg_locks WHERE relation = 'counter'::regclass AND mode = 'RowExclusiveLock'
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""


@pytest.fixture(scope="module")
def old_release(tmp_path_factory):
    return check_out(COMMITS["0.9.0"], tmp_path_factory.mktemp("release"))


def ports_of(*names):
    return dict(zip(names, free_ports(len(names)), strict=True))


async def state_on(port, identity):
    request = TransactionStatusRequest(transaction_id=TransactionIdConverter.to_proto(identity))
    async with Channel(f"127.0.0.1:{port}") as channel:
        response = await TransactionServiceStub(channel).get_transaction_status(request, timeout=HANG)
    return TransactionStateConverter.from_proto(response.state).kind if response.found else None


@pytest.mark.release
async def test_participants_of_0_9_0_commit_and_abort_for_replicas(server, old_release, tmp_path, anyio_backend):
    url, ports = server.url(server.new_database()), ports_of("shop", "old")
    with processes(tmp_path, ports) as running:
        started = running.start("old", release=old_release), running.start("shop", shared_log=url)
        await eventually(lambda: running.are_ready(*started))
        for label in "ab":  # the first Prepare of each is verified with the replica that listens
            async with TransactionNode(NodeId("shop"), resolver_of(ports), shared_log=url) as node:
                async with node.coordinator.transaction() as transaction:
                    await transaction.add_operation(actor("old"), "add", label)
                states = await node.coordinator.snapshot([actor("old")])
    assert states == {actor("old"): ["a", "b"]}


@pytest.mark.timed
@pytest.mark.parametrize("point", ["apply", "voted", "recorded"])
@pytest.mark.parametrize("fault", LIMITS)
async def test_locks_of_a_failed_replica_are_released_in_time(
    server, old_release, tmp_path, record_property, fault, point, anyio_backend
):
    """``bank`` and ``shop`` have databases, and the others folders. All are connected to the replica that fails."""
    ports = ports_of("bank", "east", "old", "shop")
    names = {node: server.new_database() for node in ("bank", "shop")}
    options = {"shared_log": server.url(names["shop"]), "database": server.url(names["shop"])}
    with ExitStack() as stack:
        databases = {node: stack.enter_context(connect(server, name)) for node, name in names.items()}
        for database in databases.values():
            database.run("CREATE TABLE counter AS SELECT 0 AS amount")
        running = stack.enter_context(processes(tmp_path, ports))
        started = [running.start("east"), running.start("old", release=old_release)]
        started.append(running.start("bank", database=server.url(names["bank"])))
        await eventually(lambda: running.are_ready(*started))
        victim = running.start("shop", fault=[point, getattr(signal, fault), list(ports)], **options)
        await eventually(lambda: running.events("committed"))
        survivor = running.start("shop", **options)
        await eventually(lambda: running.are_ready(survivor))
        # Two sweeps later, the victim prepares in the order of the names, and so its own database last.
        await eventually(lambda: databases["shop"].run("SELECT min(beat) FROM orbit_slots")[0][0] > 2)
        running.order("fail")
        await eventually(lambda: running.events("failing"))
        failed_at = time.monotonic()
        identity, _ = TransactionId.from_name(running.events("begun")[-1][0])

        async def is_locked(node):
            if node in databases:
                return bool(databases[node].run(LOCKS))
            return await state_on(ports[node], identity) is StateKind.PREPARED

        async def measure(node):
            while await is_locked(node):
                await anyio.sleep(0.1)
            seconds[node] = round(time.monotonic() - failed_at, 1)

        seconds = {}
        assert all([await is_locked(node) for node in ("bank", "east", "old")])
        with anyio.fail_after(HANG):
            async with anyio.create_task_group() as tasks:
                for node in ports:
                    if node != "old" or fault == "SIGKILL":
                        tasks.start_soon(measure, node)
            victim.kill()  # 0.9.0 keeps its connection to a frozen replica until the keepalive fails
            if "old" not in seconds:
                await measure("old")
        record_property("seconds", str(seconds))
        seconds.pop("old")
        assert max(seconds.values()) < LIMITS[fault], seconds

        transfers = 2 if point == "recorded" else 1
        assert [database.run("TABLE counter") for database in databases.values()] == [[[transfers]]] * 2
        async with TransactionNode(NodeId("shop"), resolver_of(ports), shared_log=options["shared_log"]) as node:
            states = await node.coordinator.snapshot([actor("east"), actor("old")])
        assert list(map(len, states.values())) == [transfers] * 2


class Outcomes:
    """The labels of the transfers that any replica has reported as committed or aborted."""

    def __init__(self, running, coordinator):
        self._running = running
        self._coordinator = coordinator
        self.committed, self.aborted = set(), set()

    async def update(self):
        """Add the callers' reports, and query the transfers that have none."""
        self.committed.update(label for [label] in self._running.events("committed"))
        self.aborted.update(label for [label] in self._running.events("aborted"))
        for label, name in self._running.events("begun"):
            if label not in self.committed and label not in self.aborted:
                with suppress(TransactionInDoubt):
                    kind = (await self._coordinator.get_transaction_state(TransactionId.from_name(name)[0])).kind
                    if kind.commits:
                        self.committed.add(label)
                    elif kind.aborts:
                        self.aborted.add(label)


@pytest.mark.release
@pytest.mark.parametrize("outage", ["crash", "promotion"])
async def test_transfers_stay_atomic_while_replicas_and_their_database_fail(
    old_release, tmp_path, record_property, outage, anyio_backend
):
    """Two of three replicas are frozen during a vote until they are fenced, and two are killed. ``west`` is 0.9.0."""
    ports = ports_of("shop", "east", "west")
    with ExitStack() as stack:
        if outage == "crash":
            primary = successor = stack.enter_context(postgres())
        else:
            primary, successor = stack.enter_context(replicated())
        url = successor.url("postgres", host=f"127.0.0.1:{primary.port},127.0.0.1")
        running = stack.enter_context(processes(tmp_path, ports))
        participants = running.start("east"), running.start("west", release=old_release)
        await eventually(lambda: running.are_ready(*participants))
        first, second, third = [running.start("shop", shared_log=url, load=number) for number in range(3)]
        await eventually(lambda: running.are_ready(first, second, third))

        async def make_progress():
            before = len(running.events("committed"))
            with anyio.fail_after(HANG):
                while len(running.events("committed")) < before + 100:
                    await anyio.sleep(0.2)

        async def freeze_until_fenced(replica, server):
            fences = "SELECT sum((floor >> 40) - (1 << 22)) FROM orbit_slots"
            with connect(server) as database:
                before = database.run(fences)
                order = running.order(f"freeze-{replica.pid}")
                await eventually(lambda: not order.exists() and database.run(fences) > before)
            await outcomes.update()
            replica.send_signal(signal.SIGCONT)
            await make_progress()

        async with TransactionNode(NodeId("shop"), resolver_of(ports), shared_log=url) as observer:
            outcomes = Outcomes(running, observer.coordinator)
            await make_progress()
            await freeze_until_fenced(first, primary)
            primary.kill()
            if outage == "crash":
                successor.start()
            else:
                successor.promote()
            await make_progress()
            second.kill()
            with connect(successor) as database:
                await eventually(lambda: database.run("SELECT count(*) FROM orbit_slots WHERE is_held") == [[3]])
            await freeze_until_fenced(third, successor)
            first.kill()
            await make_progress()
            running.order("stop")
            await eventually(lambda: len(running.events("stopped")) == CALLERS)
            states = {}
            for key in range(KEYS):  # a snapshot needs the locks
                states |= await observer.coordinator.snapshot([actor("east", key), actor("west", key)], within=HANG)
            await outcomes.update()

    east, west = (
        sorted(label for key in range(KEYS) for label in states[actor(node, key)]) for node in ("east", "west")
    )
    record_property("transfers", (len(outcomes.committed), len(outcomes.aborted)))
    assert east == west
    assert len(east) == len(set(east))
    assert outcomes.committed <= set(east)
    assert outcomes.aborted.isdisjoint(east)
