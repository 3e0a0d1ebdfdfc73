"""Replicas of the coordinator ``shop`` and their participants, as real processes on loopback.

Each node hosts the actor type of its name. This module is also their program, and release 0.9.0 can run it.
"""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import anyio

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import OrbitError, TransactionAborted
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server
from orbit_net.transactions import TransactionConfig, TransactionNode
from support.tx_logs import memory_logs

CALLERS = 8
"""Tasks of each replica under load."""
KEYS = 3 * CALLERS


def actor(node, key=0):
    return AddressableReference(node, StringKey(f"k{key}"))


def resolver_of(ports):
    nodes = [NodeInfo(NodeId(name), "127.0.0.1", port, NodeCapabilities((name,))) for name, port in ports.items()]
    return StaticNodeResolver(nodes)


class Processes:
    """Starts the processes. Each appends its events to one file, as lines of words."""

    def __init__(self, folder, ports, stack):
        self.folder = folder
        self.ports = ports
        self._stack = stack
        self._events = stack.enter_context((folder / "events").open("a"))

    def start(self, name, *, release=None, **options):
        """Start a node. ``release`` is the folder of another version, and ``options`` are those of :func:`serve`."""
        tests = Path(__file__).parents[1]
        path = os.pathsep.join(map(str, [release or tests.parent, tests]))
        arguments = json.dumps({"name": name, "ports": self.ports} | options)
        command = [sys.executable, "-m", "support.replica_processes", arguments]
        process = subprocess.Popen(command, cwd=self.folder, env=os.environ | {"PYTHONPATH": path}, stdout=self._events)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def events(self, kind):
        """Return the further words of each event of one kind."""
        lines = (self.folder / "events").read_text("utf-8").split("\n")[:-1]
        return [words for first, *words in map(str.split, lines) if first == kind]

    def are_ready(self, *processes):
        assert [process.poll() for process in processes] == [None] * len(processes)
        return all([str(process.pid)] in self.events("ready") for process in processes)

    def order(self, name):
        """Create the file by which a test gives an order, and return its path."""
        path = self.folder / name
        path.touch()
        return path


@contextmanager
def processes(folder, ports):
    """Yield :class:`Processes`, and kill them afterwards."""
    with ExitStack() as stack:
        yield Processes(folder, ports, stack)


# --- in the processes ---


def emit(*words):
    os.write(1, f"{' '.join(map(str, words))}\n".encode())


class Ledger:
    """Keeps the labels of its transfers. An operation's type is a replica's process ID, if that may be frozen."""

    def initial(self, actor):
        return []

    def apply(self, labels, operation):
        with suppress(FileNotFoundError):
            os.unlink(f"freeze-{operation.operation_type}")
            os.kill(int(operation.operation_type), signal.SIGSTOP)
        return [*labels, operation.operation_data]


def fail(number):
    emit("failing")
    signal.raise_signal(number)  # os.kill() would let this thread run on for a moment


def count_in_database(cursor, operation):
    cursor.execute("UPDATE counter SET amount = amount + 1")
    if operation.operation_type == "apply" and operation.target_actor.addressable_type == "shop":
        fail(operation.operation_data)


async def transfer_once(node, point, number, nodes):
    """Commit a first transfer. Then, on the order ``fail``, get a signal at a point of a second one."""

    async def transfer(operation_type):
        while True:  # earlier releases run this too, and their transact() takes no function
            try:
                async with node.coordinator.transaction() as transaction:
                    emit("begun", transaction.id.to_name(actor("shop")))
                    for name in nodes:
                        await transaction.add_operation(actor(name), operation_type, number)
            except TransactionAborted as error:
                if not error.retryable:
                    raise
                await anyio.sleep(0.05)
            else:
                return

    await transfer("first")
    emit("committed")
    while not os.path.exists("fail"):
        await anyio.sleep(0.02)
    log = getattr(node.coordinator, "_engine", node.coordinator)._shared_log
    run = log._run

    def failing(work):
        if work.decided and point == "voted":
            fail(number)
        result = run(work)
        if work.decided and point == "recorded":
            fail(number)
        return result

    log._run = failing
    await transfer(point)


async def keep_transferring(node, key):
    """Make transfers until the order ``stop``. Every other caller has a long timeout, and can be frozen in its vote."""
    is_patient = key % 2
    while not os.path.exists("stop"):
        with suppress(OrbitError):  # in doubt
            try:
                async with node.coordinator.transaction(timeout=60 if is_patient else None) as transaction:
                    label = transaction.id.id[:13]
                    emit("begun", label, transaction.id.to_name(actor("shop")))
                    chosen = (key + CALLERS * label.startswith("0")) % KEYS  # some conflict with another replica's
                    for name in ("east", "west"):
                        await transaction.add_operation(actor(name, chosen), str(os.getpid() * is_patient), label)
                emit("committed", label)
            except TransactionAborted:
                emit("aborted", label)
                await anyio.sleep(0.1)
    emit("stopped", os.getpid())


async def serve(name, ports, shared_log=None, database=None, load=None, fault=None):
    """Run a node. ``load`` is the number of a replica, and ``fault`` the arguments of :func:`transfer_once`."""
    options = {"directory": name} if shared_log is None else {"shared_log": shared_log}
    if load is not None:
        options["config"] = TransactionConfig(timeout=3)
    node = TransactionNode(NodeId(name), resolver_of(ports), **memory_logs(**options))
    if database is not None:
        from orbit_net.transactions import PostgresParticipant

        node.register(name, PostgresParticipant(database, count_in_database))
    elif shared_log is None:
        node.register(name, Ledger())
    async with node, Server([node.service]) as server, anyio.create_task_group() as tasks:
        await server.listen(f"127.0.0.1:{ports[name]}", reuse_port=shared_log is not None)
        emit("ready", os.getpid())
        if fault is not None:
            tasks.start_soon(transfer_once, node, *fault)
        if load is not None:
            for caller in range(CALLERS):
                tasks.start_soon(keep_transferring, node, load * CALLERS + caller)
        await node.wait_stopped()


if __name__ == "__main__":
    anyio.run(lambda: serve(**json.loads(sys.argv[1])))
