"""Wallets on a Raft group of three ``EmbeddedNode``s, under kills, pauses, partitions and lost disks.

Each node has a client that knows only that node, and so keeps calling a deposed leader. Further clients know all nodes,
and follow the leader. All callers start their calls on a common tick, so that each client sends batches.
"""

from __future__ import annotations

import json
import logging
import random
import shutil
import signal
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Final

import anyio
from clusters.processes import Processes
from demonstration.nodes import new_channel

from chaos.network import Network
from chaos.scenario import Outcome, Trial, until
from chaos.wallet_app import INSUFFICIENT, Wallet
from chaos.wallet_ledger import Operation, discrepancies
from chaos.wallet_reads import Read, wrong_reads
from chaos.wallets import UNCHANGED
from orbit_net.actors import ClusterClient, connect
from orbit_net.errors import OrbitError, RpcError
from orbit_net.node import EmbeddedNode
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponseServingStatus
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub

_NAMES: Final = "abc"
_PORT: Final = 7300
_WALLETS: Final = 64
_CALLERS: Final = 16
"""Concurrent callers of each client."""
_TICK: Final = 0.1
_TIMEOUTS: Final = (0.7, 15.0)
"""Half the callers give up soon, and so start new calls during a fault. The proxies of the others retry through it."""
_ATTEMPTS: Final = 4
"""Attempts of a payment with an idempotency key."""
_PROGRESS: Final = 20
"""Payments that each client must have had acknowledged after each fault."""
_OUTAGE: Final = EmbeddedNode.DEFAULT_RAFT.election_timeout[1]
"""Seconds for which a fault continues once the other nodes have a new leader."""


@dataclass
class _Client:
    """A client of the nodes ``names``."""

    names: str
    cluster: ClusterClient
    may_pay: bool = True
    acknowledged: int = 0


class _Load:
    """Pays and reads, and records what the callers learn, and when."""

    def __init__(self, clients: list[_Client], numbers: random.Random) -> None:
        self.clients = clients
        self.is_stopping = False
        self._random = numbers
        self._operations: list[Operation] = []
        self._acknowledged: dict[int, float] = {}
        self._reads: list[Read] = []
        self._repetitions = 0

    async def open_wallets(self) -> None:
        """Make the only deposits, so that the total is constant from here on."""
        for wallet in range(_WALLETS):
            deposit = Operation(len(self._operations), "deposit", wallet, Decimal(100))
            self._operations.append(deposit)
            index = await self.clients[0].cluster.actor(Wallet, wallet).deposit(deposit.number, deposit.amount)
            self._acknowledge(deposit, index)

    async def run(self, client: _Client, timeout: float) -> None:
        """Make one call after another, until :attr:`is_stopping`."""
        while not self.is_stopping:
            wallet, to = self._random.sample(range(_WALLETS), 2)
            if client.may_pay and self._random.random() < 0.25:
                await self._pay(client, wallet, to, timeout)
            else:
                await self._read(client, wallet, timeout)
            await anyio.sleep(_TICK - anyio.current_time() % _TICK)

    async def _read(self, client: _Client, wallet: int, timeout: float) -> None:
        began = anyio.current_time()
        with suppress(OrbitError):
            statement = await client.cluster.actor(Wallet, wallet, timeout=timeout).statement()
            self._reads.append(Read(wallet, statement, began, anyio.current_time()))

    async def _pay(self, client: _Client, wallet: int, to: int, timeout: float) -> None:
        """Pay once without a key, or else with one, which any client repeats after an error."""
        amount = Decimal(self._random.randrange(1, 6_000)) / 100
        payment = Operation(len(self._operations), "pay", wallet, amount, to)
        self._operations.append(payment)
        key = self._random.choice([None, str(payment.number)])
        is_in_doubt = False
        for attempt in range(_ATTEMPTS if key else 1):
            if attempt:
                self._repetitions += 1
                client = self._random.choice([one for one in self.clients if one.may_pay])
            payer = client.cluster.actor(Wallet, wallet, timeout=timeout, idempotency_key=key)
            try:
                index = await payer.pay(payment.number, to, amount)
            except UNCHANGED as error:
                if INSUFFICIENT in str(error):
                    break
            except OrbitError:
                is_in_doubt = True  # for good: this attempt may still run after a later one is refused
            else:
                self._acknowledge(payment, index)
                client.acknowledged += 1
                return
        if not is_in_doubt:
            payment.outcome = "rejected"

    def _acknowledge(self, operation: Operation, index: int) -> None:
        operation.outcome = "acknowledged"
        operation.index = index
        self._acknowledged[operation.number] = anyio.current_time()

    async def progress(self) -> None:
        """Wait until every client has made further payments."""
        goals = [(client, client.acknowledged + _PROGRESS) for client in self.clients]

        async def is_reached() -> bool:
            return all(client.acknowledged >= goal for client, goal in goals)

        await until(is_reached, "every client can pay")

    async def audit(self) -> Outcome:
        """Compare the wallets with the record. The callers must have stopped."""
        purses = {key: purse async for key, purse in self.clients[-1].cluster.scan(Wallet) if isinstance(key, int)}
        wrong = [*discrepancies(self._operations, purses), *wrong_reads(self._reads, self._acknowledged, purses)]
        payments = [one for one in self._operations if one.method == "pay"]
        outcomes = Counter(one.outcome for one in payments)
        applied = {entry.number for purse in purses.values() for entry in purse.entries}
        unknown_applied = sum(one.outcome == "unknown" and one.number in applied for one in payments)
        done = ", ".join(f"{outcomes[name]:,} {name}" for name in ("acknowledged", "rejected", "unknown"))
        done += f" ({unknown_applied:,} of them applied), {self._repetitions:,} repetitions, {len(self._reads):,} reads"
        return Outcome(done, wrong)


class _Group:
    """The nodes, each on a host of its own, and their faults."""

    def __init__(self, trial: Trial, network: Network, processes: Processes) -> None:
        self.peers = {name: f"{network.hosts[name]}:{_PORT}" for name in _NAMES}
        self.channels = {name: new_channel(address) for name, address in self.peers.items()}
        self._trial = trial
        self._network = network
        self._processes = processes
        self._original_disks = set(_NAMES)

    def log(self, name: str) -> Path:
        return self._trial.directory / f"{name}.log"

    async def start(self, names: str) -> None:
        """Start nodes, and wait until each has caught up and votes."""
        program = [sys.executable, str(Path(__file__).with_name("group_node.py"))]
        for name in names:
            command = [*self._network.inside(name), *program, name, json.dumps(self.peers), self._trial.backend]
            with self.log(name).open("a", encoding="utf-8") as log:
                self._processes.start(name, command, output=log, folder=self._trial.directory)
        for name in names:
            await until(partial(self._is_ready, name), f"node {name} is ready")

    async def _is_ready(self, name: str) -> bool:
        if self._processes.code(name) is not None:
            raise RuntimeError(f"node {name} has exited: {self.log(name).read_text('utf-8')[-1_000:]}")
        try:
            response = await HealthStub(self.channels[name]).check(HealthCheckRequest(service="readiness"), timeout=1)
        except RpcError:
            return False
        return response.status == HealthCheckResponseServingStatus.SERVING

    async def _leader(self, *, other_than: str = "") -> str:
        """Wait until the nodes, apart from ``other_than``, agree that one of them leads."""
        names = [name for name in _NAMES if name != other_than]
        leaders: set[str] = set()

        async def agree() -> bool:
            leaders.clear()
            leaders.update([await self._leader_known_to(name) for name in names])
            return len(leaders) == 1 and leaders <= set(names)

        await until(agree, f"one of {', '.join(names)} leads")
        return leaders.pop()

    async def _leader_known_to(self, name: str) -> str:
        try:
            report = await OperatorServiceStub(self.channels[name]).get_report(GetReportRequest(), timeout=1)
        except RpcError:
            return ""
        return "" if report.raft is None else report.raft.leader

    async def _outlast_election(self, leader: str) -> None:
        await self._leader(other_than=leader)
        await anyio.sleep(_OUTAGE)

    @contextmanager
    def _cut_off(self, name: str) -> Iterator[None]:
        for peer in _NAMES.replace(name, ""):
            self._network.cut(name, peer)
        yield
        self._network.heal()

    async def _pause(self, leader: str) -> None:
        self._processes.signal(leader, signal.SIGSTOP)
        await self._outlast_election(leader)
        self._processes.signal(leader, signal.SIGCONT)

    async def kill_leader(self) -> None:
        """Kill the leader, and start it again."""
        leader = await self._leader()
        self._processes.kill(leader)
        await self.start(leader)

    async def pause_leader(self) -> None:
        """Suspend the leader until another one has served for a while."""
        await self._pause(await self._leader())

    async def cut_off_leader(self) -> None:
        """Cut the leader off from its peers, but not from its clients."""
        leader = await self._leader()
        with self._cut_off(leader):
            await self._outlast_election(leader)

    async def depose_unnoticed(self, clients: list[_Client]) -> None:
        """Suspend the leader, and resume it where only its clients reach it. That is the best chance of a stale read.

        Those clients only read meanwhile: a payment that cannot commit would hold up the reads behind it.
        """
        leader = await self._leader()
        for client in clients:
            client.may_pay = leader not in client.names
        await anyio.sleep(3 * _TICK)
        with self._cut_off(leader):
            await self._pause(leader)
            await anyio.sleep(_OUTAGE)
        for client in clients:
            client.may_pay = True

    async def lose_disk(self) -> None:
        """Replace a disk that has not been lost yet, if possible the leader's."""
        name = await self._leader()
        if name not in self._original_disks:
            name = min(self._original_disks)
        self._original_disks.remove(name)
        self._processes.kill(name)
        shutil.rmtree(self._trial.directory / name)
        await self.start(name)


async def on_embedded_nodes(trial: Trial) -> Outcome:
    """Run the load under each fault, in an order that the seed chooses, and audit the payments and the reads."""
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # the clients warn of each lost node
    async with AsyncExitStack() as stack:
        network = stack.enter_context(Network(["clients", *_NAMES], hosts_file=trial.directory / "hosts"))
        group = _Group(trial, network, stack.enter_context(Processes()))
        for channel in group.channels.values():
            await stack.enter_async_context(channel)
        await group.start(_NAMES)
        clients = [
            _Client(names, await stack.enter_async_context(connect([group.peers[name] for name in names])))
            for names in [*_NAMES, _NAMES, _NAMES]
        ]
        faults: list[Callable[[], Awaitable[None]]] = [group.kill_leader, group.pause_leader, group.cut_off_leader]
        faults += [partial(group.depose_unnoticed, clients), *[group.lose_disk] * len(_NAMES)]
        trial.random.shuffle(faults)
        load = _Load(clients, trial.random)
        await load.open_wallets()
        async with anyio.create_task_group() as tasks:
            for client in clients:
                for timeout in _TIMEOUTS * (_CALLERS // len(_TIMEOUTS)):
                    tasks.start_soon(load.run, client, timeout)
            for fault in faults:
                await load.progress()
                await fault()
            await load.progress()
            load.is_stopping = True
        outcome = await load.audit()
    failed = [name for name in _NAMES if "Traceback" in group.log(name).read_text("utf-8")]
    return Outcome(outcome.done, outcome.wrong + [f"node {name} logged a traceback" for name in failed])
