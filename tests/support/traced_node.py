"""A traced bank node process: ``-m support.traced_node BACKEND NAME ENDPOINT FOLDER NAME=PORT…``.

It uses etcd as its directory and Raft to assign transaction coordinators, and hosts one account type. It writes
finished spans to ``FOLDER/NAME.spans`` as JSON lines, and prints its client and metrics addresses.
"""

import json
import logging
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import anyio
from clusters.json_codec import JsonCodec
from clusters.transactions.crashing_logs import CrashingLog, CrashingVoteLog, CrashPoint
from grpclib.const import Cardinality, Handler
from grpclib.exceptions import GRPCError
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExporter, SpanExportResult

from orbit_net.actors import ActorNode
from orbit_net.client import BreakerPolicy, ConnectionPool, TransportConfig
from orbit_net.directory import EtcdNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.raft import (
    CoordinatorAssignment,
    DurableStorage,
    GrpcRaftTransport,
    RaftConfig,
    RaftConsensus,
    start_raft_server,
)
from orbit_net.server import Server, Service
from orbit_net.status import Status
from orbit_net.telemetry.opentelemetry import Traces
from orbit_net.telemetry.prometheus import metrics_server
from orbit_net.transactions import ParticipantConfig, TransactionConfig, TransactionNode
from support.etcd_server import STEADY

INITIAL = 100
ELECTIONS = RaftConfig(election_timeout=(1.0, 2.0), heartbeat_interval=0.1, proposal_timeout=40.0)
"""Long timeouts keep the leader stable on a briefly overloaded machine."""


def account(name):
    """Return the account that lives on a node."""
    return AddressableReference(f"Account-{name}", StringKey("1"))


class SpanFile(SpanExporter):
    """Writes spans unbuffered, because the process may be killed."""

    def __init__(self, path):
        self._file = path.open("a", buffering=1)

    def export(self, spans):
        self._file.writelines(f"{span.to_json(indent=None)}\n" for span in spans)
        return SpanExportResult.SUCCESS


class Coordinators:
    """Which node coordinates which transaction, the same on all nodes."""

    def __init__(self):
        self.of = {}

    def apply(self, index, command):
        """Apply an assignment; the first one wins."""
        match command:
            case CoordinatorAssignment(transaction_id, coordinator):
                return self.of.setdefault(transaction_id, coordinator)

    def snapshot(self):
        return json.dumps({name: str(node) for name, node in self.of.items()}).encode()

    def restore(self, data):
        self.of = {name: NodeId.parse(node) for name, node in json.loads(data).items()}


class BankAccount:
    """An account as a transaction participant."""

    def initial(self, actor):
        return INITIAL

    def apply(self, state, operation):
        return state + operation.operation_data


class Account:
    """The same account as an actor."""

    bank = None

    def __init__(self, reference):
        self._reference = reference

    async def balance(self):
        return self.bank.state(self._reference)


class LateDirectory(EtcdNodeResolver):
    """A directory whose cache may hold a stale owner."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.former = {}

    def cached_owner(self, reference):
        """Return the former owner, if one is set."""
        return self.former.get(reference) or super().cached_owner(reference)


class Teller(Service):
    """Moves money for clients, on the leader's node."""

    def __init__(self, consensus, bank, actors, directory, fuse):
        self._consensus, self._bank, self._actors = consensus, bank, actors
        self._directory, self._fuse = directory, fuse
        self._asked = set()

    async def leader(self, request):
        """Return the name of the leader, once there is one."""
        return (await self._consensus.wait_leader()).key

    async def arm(self, moment):
        """Set a crash point for the next transaction."""
        self._fuse.arm(moment)
        return moment

    async def transfer(self, request):
        """Reject the first call. Then coordinate a transfer, after reading the source through a stale route."""
        name, source, target, amount = request
        if name not in self._asked:
            self._asked.add(name)
            raise GRPCError(Status.UNAVAILABLE, "not yet")
        placed = await self._consensus.propose(CoordinatorAssignment(name, self._consensus.node_id))
        assert placed.result == self._consensus.node_id
        self._directory.former[account(source)] = NodeId(target)
        reference = account(source)
        assert await self._actors.ref(reference.addressable_type, reference.key).invoke("balance") >= amount
        del self._directory.former[reference]
        async with self._bank.coordinator.transaction() as transaction:
            await transaction.add_operation(account(source), "add", -amount)
            await transaction.add_operation(account(target), "add", amount)
        return transaction.state.kind.name

    def __mapping__(self):
        methods = {"Leader": self.leader, "Arm": self.arm, "Transfer": self.transfer}
        return {
            f"/test.Teller/{name}": Handler(self._unary_unary(method), Cardinality.UNARY_UNARY, dict, dict)
            for name, method in methods.items()
        }


async def serve(name, endpoint, folder, ports):
    """Be a node until killed."""
    node_id, fuse, accounts = NodeId(name), CrashPoint(), f"Account-{name}"
    addresses = {NodeId(other): f"127.0.0.1:{port}" for other, port in ports.items()}
    storage = DurableStorage(folder / name / "raft")
    consensus = RaftConsensus(node_id, list(addresses), ELECTIONS, state_machine=Coordinators(), storage=storage)
    async with (
        LateDirectory([endpoint], settings=replace(STEADY, prefix="/traced")) as directory,
        ConnectionPool(TransportConfig(request_timeout=5.0), breaker=BreakerPolicy(isolation=0.1)) as pool,
    ):
        bank = TransactionNode(
            node_id,
            directory,
            log=CrashingLog(f"{folder}/{name}/decisions", fuse),
            votes=CrashingVoteLog(f"{folder}/{name}/votes", fuse),
            config=TransactionConfig(timeout=60.0, resend_initial=0.1, resend_max=0.5),
            participant_config=ParticipantConfig(ask_initial=0.2),
            pool=pool,
        )
        bank.register(accounts, BankAccount())
        Account.bank = bank
        actors = ActorNode(node_id, directory)
        actors.register(Account, name=accounts)
        services = [bank.service, actors.service]
        async with (
            bank,
            actors,
            consensus,
            anyio.create_task_group() as tasks,
            Server([Teller(consensus, bank, actors, directory, fuse)], codec=JsonCodec()) as front,
            metrics_server("127.0.0.1:0") as page,
        ):
            await consensus.start(GrpcRaftTransport(node_id, addresses))
            await tasks.start(partial(start_raft_server, consensus, addresses[node_id], services=services))
            info = NodeInfo(node_id, "127.0.0.1", ports[name], NodeCapabilities((accounts,)))
            await directory.join(info)
            print(*await front.listen("127.0.0.1:0"), *page.addresses, flush=True)
            await anyio.sleep_forever()


def main():
    backend, name, endpoint, folder, *others = sys.argv[1:]
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # others are killed on purpose
    tracers = TracerProvider()
    tracers.add_span_processor(SimpleSpanProcessor(SpanFile(Path(folder, f"{name}.spans"))))
    ports = {other: int(port) for other, port in (one.split("=") for one in others)}
    with Traces(tracers):
        anyio.run(serve, name, endpoint, Path(folder), ports, backend=backend)


if __name__ == "__main__":
    main()
