"""``EmbeddedNode`` instances as real processes on loopback, which run a test's commands.

This module is also their program, and the releases since 0.12.0 can run it. Commands and responses are lines of JSON.
"""

import json
import os
import shutil
import signal
import sys
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, replace
from decimal import Decimal
from itertools import count
from pathlib import Path

import anyio
from anyio.streams.buffered import BufferedByteReceiveStream

from orbit_net import errors
from orbit_net.model import AddressableReference, NodeId
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue, UserCommand
from orbit_net.transactions import PostgresParticipant
from support.timeouts import HANG

INITIAL = 100
_MAX_LINE = 10_000_000


class Ended(Exception):
    """The process has ended without a response."""


class Process:
    """A running node. ``call`` runs a method of its :class:`Commands`, and raises that method's ``OrbitError``."""

    def __init__(self, process):
        self.process = process
        self._numbers = count()
        self._waiting = {}
        self._responses = {}
        self._sending = anyio.Lock()
        self._has_ended = False

    async def receive(self):
        lines = BufferedByteReceiveStream(self.process.stdout)
        with suppress(anyio.IncompleteRead, anyio.ClosedResourceError):
            while True:
                number, *response = json.loads(await lines.receive_until(b"\n", _MAX_LINE))
                self._responses[number] = response
                self._waiting.pop(number).set()
        self._has_ended = True
        for event in self._waiting.values():
            event.set()

    async def call(self, command, *arguments, **options):
        number = next(self._numbers)
        responded = self._waiting[number] = anyio.Event()
        with anyio.fail_after(HANG), suppress(anyio.BrokenResourceError, anyio.ClosedResourceError, ConnectionError):
            async with self._sending:
                await self.process.stdin.send(json.dumps([number, command, arguments, options]).encode() + b"\n")
            if not self._has_ended:
                await responded.wait()
        if number not in self._responses:
            raise Ended
        error, result = self._responses.pop(number)
        if error is not None:
            raise getattr(errors, error)(result)
        return result


class Group:
    """The processes by name. Each has its folder and its log in ``root``."""

    def __init__(self, root, peers, tasks):
        self.root, self.peers, self.running, self._tasks = root, peers, {}, tasks
        self.clients = []

    def __getitem__(self, name):
        return self.running[name]

    async def start(self, *names, release=None, wait=True, **options):
        """Start nodes. ``release`` is the folder of another version, and ``options`` are those of :func:`serve`."""
        for name in names:
            self.running[name] = await self._open(name, release, {"name": name} | options)
        for name in names if wait else ():
            await self[name].call("wait_ready")

    async def start_client(self, name, *, release=None):
        """Return a process that is no node, and runs the ``ClientCommands`` of ``upgrade_wallets``."""
        self.clients.append(await self._open(name, release, {"is_client": True}))
        return self.clients[-1]

    async def _open(self, name, release, options):
        tests = Path(__file__).parents[1]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, [release or tests.parent, tests]))}
        command = [sys.executable, "-m", __name__, json.dumps({"peers": self.peers} | options)]
        with (self.root / f"{name}.log").open("a") as log:
            process = Process(await anyio.open_process(command, cwd=self.root, env=environment, stderr=log))
        self._tasks.start_soon(process.receive)
        return process

    async def stop(self, *names, how=signal.SIGTERM):
        """End the named nodes, or all, and return their exit codes."""
        return await _end([self.running.pop(name).process for name in names or list(self.running)], how)

    async def destroy(self, name):
        await self.stop(name, how=signal.SIGKILL)
        shutil.rmtree(self.root / name)

    async def leader(self):
        return await next(iter(self.running.values())).call("leader")

    async def lead(self, name):
        """Make a node the leader, and wait until all running nodes know that."""
        if (leader := await self.leader()) != name:
            await self[leader].call("hand_over", name)
        for process in self.running.values():
            await process.call("catch_up")
            assert await process.call("leader") == name

    def log(self, name):
        return (self.root / f"{name}.log").read_text("utf-8")


async def _end(processes, how):
    for process in processes:
        with suppress(ProcessLookupError):
            process.send_signal(how)
    with anyio.fail_after(HANG, shield=True):
        for process in processes:
            await process.wait()
            await process.aclose()
    return [process.returncode for process in processes]


@asynccontextmanager
async def group(root, peers):
    """Yield a :class:`Group`, and kill its processes afterwards."""
    async with anyio.create_task_group() as tasks:
        nodes = Group(root, peers, tasks)
        try:
            yield nodes
        finally:
            await _end([client.process for client in nodes.clients], signal.SIGKILL)
            await nodes.stop(how=signal.SIGKILL)


# --- in the processes ---


class Account:
    def initial(self, actor):
        return INITIAL

    def apply(self, balance, operation):
        if balance + operation.operation_data < 0:
            raise errors.TransactionRefused("not enough money")
        return balance + operation.operation_data


def _actor(name):
    return AddressableReference.of(*name.split("/"))


class Commands:
    """What a test can ask of a node. An actor's name is its type, a slash and its key."""

    def __init__(self, node, store):
        self._node, self._store = node, store

    async def wait_ready(self):
        await self._node.wait_ready()

    async def leader(self):
        return (await self._node.raft.wait_leader(timeout=HANG)).key

    async def catch_up(self):
        await self._node.raft.read_index()

    async def hand_over(self, name):
        await self._node.raft.transfer_leadership(NodeId(name))

    async def change(self, amounts, **options):
        operations = [(_actor(name), "change", amount) for name, amount in amounts.items()]
        await self._node.transactions.coordinator.transact(operations, **options)

    async def deposit(self, name, amount, **options):
        """Change an account in a transaction's function, and return the balance that it has read."""

        async def work(transaction):
            balance = await transaction.read(_actor(name))
            await transaction.add_operation(_actor(name), "change", amount)
            return balance

        return await self._node.transactions.coordinator.transact(work, request=[name, amount], **options)

    async def increment(self, key, by=1, **options):
        return await ReplicatedKeyValue(self._node.raft).increment(key, by, **options)

    async def count(self, number, **options):
        from support.upgrade_tills import Till

        return await self._node.actor(Till, "one", **options).count(number)

    async def sell(self, number, **options):
        from support.upgrade_tills import Sale, Till

        return await self._node.actor(Till, "one", **options).sell(Sale(number, Decimal("1.50")))

    async def sales(self):
        from support.upgrade_tills import Till

        return asdict(await self._node.actor(Till, "one").read())

    async def read(self, names):
        return list((await self._node.transactions.coordinator.snapshot(map(_actor, names), within=HANG)).values())

    async def claim(self, key, **options):
        """Set a key of the store unless it has a value, and return whether that was so."""
        command = UserCommand({"CompareAndSet": {"key": key, "expected": None, "value": True}})
        return (await self._node.raft.propose(command, **options)).result

    async def keys(self):
        await self._node.raft.read_index()
        return sorted(self._store.values)

    async def die_at_commit(self, *, is_committed):
        """Kill the process just before or after the group's entry for its next transaction."""
        from orbit_net._transports.group.client import SystemClient

        submit = SystemClient.submit

        async def fatal(client, request, *arguments):
            if request[0] != "commit":
                return await submit(client, request, *arguments)
            if is_committed:
                await submit(client, request, *arguments)
            return os.kill(os.getpid(), signal.SIGKILL)

        SystemClient.submit = fatal


async def _respond(commands, line):
    number, command, arguments, options = json.loads(line)
    try:
        response = None, await getattr(commands, command)(*arguments, **options)
    except errors.OrbitError as error:
        public = next(kind for kind in type(error).__mro__ if hasattr(errors, kind.__name__))
        response = public.__name__, str(error)
    print(json.dumps([number, *response]), flush=True)


async def _run_commands(commands, tasks):
    pending = b""
    while True:
        await anyio.wait_readable(0)
        if not (data := os.read(0, 65_536)):  # the test has ended
            os._exit(1)
        *lines, pending = (pending + data).split(b"\n")
        for line in lines:
            tasks.start_soon(_respond, commands, line)


async def serve(
    name,
    peers,
    *,
    types=("Account",),
    hosts=None,
    has_store=False,
    has_till=False,
    has_wallets=False,
    security=None,
    database=None,
    snapshot_threshold=None,
    **options,
):
    """Run a node with an ``Account`` for each of ``types``, and the type ``Row`` if it has a ``database``.

    ``security`` has the arguments of ``node_security()``, and ``options`` further ones of the node.
    """
    participants = {actor_type: Account() for actor_type in types}
    if database is not None:
        from support.postgres_bank import change

        participants["Row"] = PostgresParticipant(database, change)
    if has_till:
        from support.upgrade_tills import Till

        options["actors"] = [Till]
    if has_wallets:
        from support.upgrade_wallets import Wallet, node_security

        options["actors"] = [Wallet]
        options["security"] = None if security is None else node_security(**security)
    if snapshot_threshold is not None:
        options["raft"] = replace(EmbeddedNode.DEFAULT_RAFT, snapshot_threshold=snapshot_threshold)
    store = KeyValueStore() if has_store else None
    node = EmbeddedNode(name, peers, data=name, participants=participants, hosts=hosts, state_machine=store, **options)
    async with node, anyio.create_task_group() as tasks:
        tasks.start_soon(_run_commands, Commands(node, store), tasks)
        await node.run()
        tasks.cancel_scope.cancel()


async def run_client(peers):
    from support.upgrade_wallets import ClientCommands

    async with anyio.create_task_group() as tasks:
        await _run_commands(ClientCommands(peers), tasks)


if __name__ == "__main__":
    OPTIONS = json.loads(sys.argv[1])
    PROGRAM = run_client if OPTIONS.pop("is_client", False) else serve
    anyio.run(lambda: PROGRAM(**OPTIONS), backend=OPTIONS.pop("backend", "asyncio"))
