"""Durable wallets with default settings under faults that close no connection, with targets for the recovery.

The load is light, so that several runs fit on one core.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import combinations
from typing import Final

import anyio
from administration.cluster import PORT

from chaos.named_hosts import ETCD, NODES, POSTGRES, NamedHosts, named_hosts
from chaos.recovery import Recovery
from chaos.scenario import HANG, Outcome, Trial
from chaos.wallet_app import Wallet
from chaos.wallets import Callers, audit
from orbit_net.actors import ClusterClient, connect

_AFTER_RETURN: Final = 60.0
_AFTER_HEALING: Final = 15.0
_WHILE_BLOCKED: Final = 60.0
"""The targets, in seconds: see docs/operations/orbit-node.md."""
_MINUTE: Final = 60.0
_BRIEF: Final = 12.0
"""Seconds of an outage in the short scenarios: more than the lease and the keepalive timeout."""
_STRAIN: Final = 35.0
"""Seconds of a fault that must move no actors: more than three leases."""
_LOSS: Final = 0.05
_COST: Final = 0.05
"""Seconds for which a call of the overload holds its node's event loop. It sleeps, so it needs no CPU."""
_OVERLOAD_TIMEOUT: Final = 2.0
_WALLETS: Final = 60
_CALLERS: Final = 6
_PAUSE: Final = 1.5
_RESIDENTS: Final = range(20_000, 20_030)
"""Wallets that only report where they run."""
_GAVE_UP: Final = ("lost its lease", "leaves the actors", "hands over its actors")


class PatientCallers(Callers):
    """Callers that outlast an outage, and spend little CPU on it."""

    patience = _MINUTE + _AFTER_RETURN + HANG
    retry_pause = 0.5


class Faults:
    """The faults of one run. An outage lasts ``outage`` seconds. Each returns a line for the report."""

    def __init__(
        self, trial: Trial, nodes: NamedHosts, client: ClusterClient, recovery: Recovery, outage: float
    ) -> None:
        self.random = trial.random
        self.callers = PatientCallers(client, self.random, _WALLETS)
        self._nodes = nodes
        self._network = nodes.network
        self._client = client
        self._recovery = recovery
        self._outage = outage

    async def _recovers(self, event: str, target: float, *, without: str = "") -> str:
        seconds = await self._recovery.measure(target + HANG, without=without)
        line = f"calls succeed {seconds:.1f} s after {event} (target {target:g} s)"
        if seconds > target:
            self.callers.wrong.append(line)
        return line

    async def _leader_and_follower(self) -> tuple[str, str]:
        """Return two nodes. With etcd no node is a leader, and both are random."""
        leader = await self._nodes.leader()
        return leader, self.random.choice([name for name in NODES if name != leader])

    # --- outages ---------------------------------------------------------------------------------

    async def _moves(self, host: str) -> str:
        await self._nodes.power_off(host)
        await anyio.sleep(self._outage)
        await self._nodes.bring_back(host)
        return await self._recovers(f"{host} returns at another address", _AFTER_RETURN)

    async def node_moves(self) -> str:
        """The leader vanishes, and returns under its name at another address."""
        return await self._moves(await self._nodes.leader())

    async def etcd_moves(self) -> str:
        """etcd vanishes, and returns under its name at another address."""
        return await self._moves(ETCD)

    async def postgres_moves(self) -> str:
        """PostgreSQL vanishes, and returns under its name at another address."""
        return await self._moves(POSTGRES)

    async def _partition(self, pairs: Sequence[tuple[str, str]], what: str) -> str:
        for pair in pairs:
            self._network.cut(*pair)
        await anyio.sleep(self._outage)
        self._network.heal()
        return await self._recovers(f"a partition of {what} for {self._outage:g} s heals", _AFTER_HEALING)

    async def partition(self) -> str:
        """The leader is cut off from all other hosts."""
        leader = await self._nodes.leader()
        return await self._partition([(leader, host) for host in self._network.hosts if host != leader], leader)

    async def total_partition(self) -> str:
        """Each host is cut off from all others."""
        return await self._partition(list(combinations(self._network.hosts, 2)), "all hosts")

    async def _blocked(self, name: str) -> str:
        failures = self._recovery.failures
        self._network.block(name, PORT)
        blocked = await self._recovers(f"the port of {name} is blocked", _WHILE_BLOCKED, without=name)
        if self._recovery.failures == failures:
            self.callers.wrong.append(f"no call failed while the port of {name} was blocked, so nothing was tested")
        self._network.heal()
        return f"{blocked}; {await self._recovers('it is open again', _AFTER_RETURN)}"

    async def node_blocked(self) -> str:
        """The inbound port of a follower is blocked."""
        _, follower = await self._leader_and_follower()
        return await self._blocked(follower)

    async def leader_blocked(self) -> str:
        """The inbound port of the leader is blocked."""
        return await self._blocked(await self._nodes.leader())

    # --- faults that must move no actors ---------------------------------------------------------

    async def _residents(self) -> dict[int, int]:
        return {wallet: await self._client.actor(Wallet, wallet).process() for wallet in _RESIDENTS}

    def _give_ups(self) -> Counter[str]:
        return Counter({name: sum(map(self._nodes.log(name).count, _GAVE_UP)) for name in NODES})

    @asynccontextmanager
    async def _keeping_actors(self, what: str) -> AsyncIterator[None]:
        """Check that no node loses its lease or most of its actors. Rebalancing may move a few."""
        before, give_ups = await self._residents(), self._give_ups()
        yield
        await self._recovery.measure(HANG)
        after, wrong = await self._residents(), self.callers.wrong
        wrong += [f"node {name} gave up its actors {what}" for name in self._give_ups() - give_ups]
        kept = Counter(process for wallet, process in before.items() if after[wallet] == process)
        for process, hosted in Counter(before.values()).items():
            if kept[process] < hosted // 2:
                wrong.append(f"a node kept only {kept[process]} of {hosted} actors {what}")

    async def packet_loss(self) -> str:
        """Packets between all hosts are lost at random."""
        what = f"with {_LOSS:.0%} packet loss"
        async with self._keeping_actors(what):
            self._network.loss = _LOSS
            await anyio.sleep(_STRAIN)
            self._network.loss = 0.0
        return f"{_STRAIN:g} s {what}"

    async def overload(self) -> str:
        """Deposits that compute arrive at twice the nodes' capacity."""
        what, rate = "at twice the capacity", 2 * len(NODES) / _COST
        async with self._keeping_actors(what), anyio.create_task_group() as tasks:
            began, due = anyio.current_time(), 0.0
            while (due := due + self.random.expovariate(rate)) < _STRAIN:
                await anyio.sleep_until(began + due)
                tasks.start_soon(self.callers.deposit_slowly, _COST, _OVERLOAD_TIMEOUT)
        return f"{_STRAIN:g} s {what}"

    async def link_cut(self) -> str:
        """The leader and one follower cannot reach each other."""
        one, other = await self._leader_and_follower()
        what = f"with the link between {one} and {other} cut"
        async with self._keeping_actors(what):
            self._network.cut(one, other)
            await anyio.sleep(_STRAIN)
            self._network.heal()
        return f"{_STRAIN:g} s {what}"


FAULTS: Final[dict[str, Callable[[Faults], Awaitable[str]]]] = {
    # These three come first, since the rebalancing after an outage moves actors.
    "packet-loss": Faults.packet_loss,
    "overload": Faults.overload,
    "link-cut": Faults.link_cut,
    # This one affects calls only while each node has its share of the actors.
    "node-blocked": Faults.node_blocked,
    "leader-blocked": Faults.leader_blocked,
    "node-moves": Faults.node_moves,
    "etcd-moves": Faults.etcd_moves,
    "postgres-moves": Faults.postgres_moves,
    "partition": Faults.partition,
    "total-partition": Faults.total_partition,
}
_ON_KEYSPACE: Final = [name for name in FAULTS if name not in ("etcd-moves", "postgres-moves")]
_ON_ETCD: Final = [name for name in FAULTS if name != "leader-blocked"]


async def _run(trial: Trial, usual: Sequence[str], outage: float, *, has_servers: bool) -> Outcome:
    """Run the load under the ``usual`` or the selected faults, and compare the wallets with the ledger."""
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # the clients warn of each lost node
    possible = _ON_ETCD if has_servers else _ON_KEYSPACE
    chosen = [name for name in possible if name in (trial.faults or usual)]
    if not chosen:
        return Outcome("none of the selected faults applies")
    async with AsyncExitStack() as stack:
        nodes = stack.enter_context(named_hosts(trial, has_servers=has_servers))
        await nodes.launch(NODES)
        clients = {
            names: await stack.enter_async_context(connect([nodes.address(name) for name in names]))
            for names in (NODES, *NODES)
        }
        recovery = Recovery(clients)
        faults = Faults(trial, nodes, clients[NODES], recovery, outage)
        callers = faults.callers
        for wallet in range(_WALLETS):
            await callers.open_wallet(wallet)
        async with anyio.create_task_group() as tasks:
            for _ in range(_CALLERS):
                tasks.start_soon(callers.run, _PAUSE)
            async with anyio.create_task_group() as probing:
                probing.start_soon(recovery.run)
                await recovery.measure(HANG)
                for name in chosen:
                    line = await FAULTS[name](faults)
                    print(f"  {nodes.directory}, {trial.backend}, {name}: {line}", flush=True)
                probing.cancel_scope.cancel()
            callers.stopping = True
        if outage > _BRIEF:  # starting processes is much of a short run's CPU time
            await nodes.restart_everything()  # so that what is read comes from the store
        return await audit(callers, nodes, faults.random)


async def on_keyspace(trial: Trial) -> Outcome:
    """Three nodes that keep directory and state in their Raft log."""
    return await _run(trial, _ON_KEYSPACE, _MINUTE, has_servers=False)


async def on_etcd(trial: Trial) -> Outcome:
    """Three nodes with the directory in etcd, and state in PostgreSQL."""
    return await _run(trial, _ON_ETCD, _MINUTE, has_servers=True)


async def briefly_on_keyspace(trial: Trial) -> Outcome:
    """Two short outages of :func:`on_keyspace`."""
    return await _run(trial, ["node-moves", "total-partition"], _BRIEF, has_servers=False)


async def briefly_on_etcd(trial: Trial) -> Outcome:
    """Two short outages of :func:`on_etcd`."""
    return await _run(trial, ["etcd-moves", "postgres-moves"], _BRIEF, has_servers=True)
