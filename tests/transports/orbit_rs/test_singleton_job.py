"""A singleton job on RaftConsensus, with its own state machine and without OrbitNode, under a fault at every step."""

import json
from contextlib import suppress
from dataclasses import replace
from random import Random

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net.errors import RaftError, StorageError
from orbit_net.raft import RaftEventHandler, RaftService, UserCommand
from orbit_net.server import Server
from support.cancellers import cancellable
from support.raft_in_memory import CONFIG, A, B, C, Disk, eventually, in_no_time

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.slow(all_loops=True),
    pytest.mark.posix("Unix sockets deliver synchronously"),
    pytest.mark.usefixtures("virtual_time"),
]

MEMBERS = [A, B, C]


class Invoices:
    """The state machine: the numbers of the finished invoices."""

    def __init__(self):
        self.finished = []

    def apply(self, index, command):
        if isinstance(command, UserCommand):
            self.finished.append(command.value)

    def snapshot(self):
        return json.dumps(self.finished).encode()

    def restore(self, data):
        self.finished = json.loads(data)


class Billing(RaftEventHandler):
    """Finishes one invoice after the other while its node leads. It resumes after the last one in the state machine."""

    def __init__(self, host):
        self.host, self.invoices = host, Invoices()
        self.raft = self.job = None

    async def on_leader_elected(self, leader, term):
        if leader == self.host.node:
            assert self.job is None
            self.job = anyio.CancelScope()
            self.host.firm.tasks.start_soon(self.work, self.job, len(self.invoices.finished))
        await anyio.sleep(self.host.delay)

    async def on_leader_lost(self, leader, term):
        await anyio.sleep(min(self.host.delay, 1))
        if leader == self.host.node:
            self.job.cancel()
            self.job = None

    async def work(self, scope, number):
        with scope, suppress(RaftError, StorageError):
            while True:
                await self.raft.propose(UserCommand(number))
                self.host.firm.acknowledged.append(number)
                number += 1
                await anyio.sleep(1)


class Host:
    """A machine with a disk, on which the program is started again and again."""

    def __init__(self, firm, node):
        self.firm, self.node = firm, node
        self.disk, self.delay, self.moves = Disk(), 0, 0
        self.billing = self.server = self.transport = self.cancel = None
        self.ended = anyio.Event()

    @property
    def address(self):
        return f"unix:{self.firm.folder}/{self.node.key}-{self.moves}"

    async def start(self):
        self.ended, started = anyio.Event(), anyio.Event()
        self.firm.tasks.start_soon(self.supervise, started)
        await in_no_time(started.wait)

    async def supervise(self, started):
        async with cancellable(self.firm.random, self.program, started) as self.cancel:
            pass
        self.ended.set()

    async def program(self, started):
        self.billing = billing = Billing(self)
        self.transport = orbit.GrpcRaftTransport(self.node, {host.node: host.address for host in self.firm.hosts})
        options = {"state_machine": billing.invoices, "storage": self.disk, "handlers": [billing]}
        billing.raft = raft = orbit.RaftConsensus(self.node, MEMBERS, self.firm.config, **options)
        with suppress(StorageError):
            async with raft, Server([RaftService(raft)]) as self.server:
                await raft.start(self.transport)
                await self.server.serve(self.address, background=[raft.wait_stopped], task_status=Started(started))

    async def restart(self):
        await self.ended.wait()
        assert self.billing.job is None, "the job has outlived its node"
        self.disk.full = False
        await self.start()


class Started:
    def __init__(self, event):
        self.event = event

    def started(self, value):
        self.event.set()


class Firm:
    """Three hosts, and the faults that strike the leader's."""

    def __init__(self, tasks, folder, random):
        self.tasks, self.folder, self.random = tasks, folder, random
        self.config = replace(
            CONFIG, snapshot_threshold=8, tick=0.25, heartbeat_interval=0.5, election_timeout=(1.5, 3)
        )
        self.hosts = [Host(self, node) for node in MEMBERS]
        self.acknowledged = []

    async def settle(self):
        """Wait until exactly the leader runs a job and finishes an invoice, and return its host."""
        count = len(self.acknowledged)

        def working():
            hosts = [host for host in self.hosts if host.billing.job is not None]
            is_settled = len(hosts) == 1 and hosts[0].billing.raft.is_leader() and len(self.acknowledged) > count
            return hosts[0] if is_settled and not any(host.billing.raft.catching_up for host in self.hosts) else None

        return await eventually(working)

    async def drain(self, host):
        await host.server.drain(1)
        await host.restart()

    async def cancel(self, host):
        host.cancel()
        await host.restart()

    async def restart_all(self, host):
        for each in self.hosts:
            each.cancel()
        for each in self.hosts:
            await each.restart()

    async def fail_disk(self, host):
        host.disk.full = True
        await host.restart()

    async def move(self, host):
        host.cancel()
        host.moves += 1
        for each in self.hosts:
            each.transport.update_node_address(host.node, host.address)
        await host.restart()
        await (await self.settle()).billing.raft.move_node(host.node, host.address)

    async def transfer(self, host):
        with suppress(RaftError):
            await host.billing.raft.transfer_leadership(self.random.choice([n for n in MEMBERS if n != host.node]))

    async def close_with_slow_handlers(self, host):
        for each in self.hosts:
            each.delay = 2
        await self.cancel(host)
        for each in self.hosts:
            each.delay = 0

    async def remove_and_add(self, host):
        await host.billing.raft.remove_node(host.node)
        await eventually(lambda: host.billing.job is None)
        await (await self.settle()).billing.raft.add_node(host.node, host.address, timeout=30)


@pytest.mark.parametrize(("anyio_backend", "seed"), [("asyncio", 1), ("trio", 2)])
async def test_singleton_job_repeats_and_loses_no_work_with_a_fault_at_every_step(anyio_backend, seed, socket_folder):
    random = Random(seed)
    async with anyio.create_task_group() as tasks:
        firm = Firm(tasks, socket_folder, random)
        faults = [firm.drain, firm.cancel, firm.restart_all, firm.fail_disk, firm.move, firm.transfer]
        faults += [firm.close_with_slow_handlers, firm.remove_and_add]
        try:
            for host in firm.hosts:
                await host.start()
            leader = await firm.settle()
            for fault in random.sample(faults, len(faults)):
                await fault(leader)
                leader = await firm.settle()
                finished = leader.billing.invoices.finished
                assert finished == [*range(len(finished))], f"an invoice was repeated after {fault.__name__}"
                assert set(firm.acknowledged) <= set(finished), f"an invoice was lost after {fault.__name__}"
        finally:
            for host in firm.hosts:
                host.cancel()
        for host in firm.hosts:
            await host.ended.wait()
            assert host.billing.job is None
