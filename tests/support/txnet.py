"""In-process bank nodes on an in-memory network that a test can partition."""

from contextlib import asynccontextmanager

import anyio

from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions.services import TransactionServiceBase
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import ParticipantConfig, TransactionConfig, TransactionNode
from support.timeouts import HANG
from support.tx_logs import memory_logs

FAST = TransactionConfig(timeout=5.0, completion_timeout=5.0, resend_initial=0.02, resend_max=0.2)
CURIOUS = ParticipantConfig(ask_initial=0.02, ask_max=0.2)
TRANSPORT = TransportConfig(retry_backoff_initial=0.002, connect_timeout=HANG)


class BankAccount:
    """Begins with 100."""

    def initial(self, actor):
        return {"balance": 100}

    def apply(self, state, operation):
        change = operation.operation_data["amount"] * {"credit": 1, "debit": -1}[operation.operation_type]
        if state["balance"] + change < 0:
            raise TransactionRefused("not enough money")
        return {"balance": state["balance"] + change}


def account(node, number=1):
    """Return a reference to an account. Its actor type determines its node."""
    return AddressableReference(f"Account-{node}", StringKey(str(number)))


class Legacy(TransactionServiceBase):
    """Ignores fields numbered 100 and above, as older nodes do."""

    def __init__(self, service):
        self.service = service

    async def send_transaction_message(self, request):
        request.inline_reply = False
        response = await self.service.send_transaction_message(request)
        assert response.reply is None
        return response

    async def broadcast_transaction_message(self, request):
        request.inline_reply = False
        response = await self.service.broadcast_transaction_message(request)
        response.results = []
        return response

    async def transaction_health_check(self, request):
        return await self.service.transaction_health_check(request)

    async def get_transaction_status(self, request):
        return await self.service.get_transaction_status(request)


class Bank:
    """Nodes by name; each can be stopped, and started again with the same logs."""

    def __init__(self, names, tasks, logs, legacy, secure, options):
        self.infos = [NodeInfo(NodeId(name), name, 1, NodeCapabilities((f"Account-{name}",))) for name in names]
        self.wires = MemoryNetwork(tasks)
        self.nodes = {}
        self._logs = logs
        self._legacy = legacy
        self._secure = secure
        self._breaker = options.pop("breaker", None)
        self._options = options
        self._tasks = tasks
        self._stops = {}

    async def start(self, name):
        """Start a node in a task of its own, whose scopes it enters and leaves."""
        await self._tasks.start(self._run, name)
        return self.nodes[name]

    async def _run(self, name, *, task_status):
        stop, ended = self._stops[name] = anyio.Event(), anyio.Event()
        log, votes = self._logs(name)
        security = self._secure and self._secure(name)
        proof = {"authenticate": security.prover(NodeId(name))} if security else {}
        try:
            async with ConnectionPool(TRANSPORT, connector=self.wires.connect, breaker=self._breaker, **proof) as pool:
                options = {"config": FAST, "participant_config": CURIOUS, "security": security} | self._options
                resolver = StaticNodeResolver(self.infos)
                node = TransactionNode(
                    NodeId(name), resolver, **memory_logs(log=log, votes=votes, pool=pool, **options)
                )
                node.register(f"Account-{name}", BankAccount())
                services = [Legacy(node.service) if self._legacy else node.service]
                services += [security.service] if security else []
                async with node, Server(services) as server:
                    self.wires.serve(f"{name}:1", server.serve_stream)
                    self.nodes[name] = node
                    task_status.started()
                    await stop.wait()
        finally:
            ended.set()

    async def stop(self, name):
        """Stop a node, dropping its undelivered messages."""
        self.wires.down.add(f"{name}:1")
        await self.wires.cut()
        del self.nodes[name]
        stop, ended = self._stops.pop(name)
        stop.set()
        await ended.wait()
        self.wires.down.discard(f"{name}:1")

    async def close(self):
        await self.wires.close()
        for name in list(self._stops):
            await self.stop(name)

    def balance(self, name, number=1):
        return self.nodes[name].state(account(name, number))["balance"]


def in_memory(name):
    """No logs: the node makes its own, in memory."""
    return None, None


@asynccontextmanager
async def bank(*names, logs=in_memory, legacy=False, secure=None, hang=HANG, **options):
    """Yield a :class:`Bank` whose nodes run; ``secure`` gives each the security of its name."""
    with anyio.fail_after(hang):
        async with anyio.create_task_group() as tasks:
            found = Bank(names, tasks, logs, legacy, secure, options)
            try:
                for name in names:
                    await found.start(name)
                yield found
            finally:
                with anyio.CancelScope(shield=True):
                    await found.close()


async def transfer(node, source, target, amount, *, timeout=None):
    """Move money; return how it ended."""
    async with node.coordinator.transaction(timeout=timeout) as transaction:
        await transaction.add_operation(source, "debit", {"amount": amount})
        await transaction.add_operation(target, "credit", {"amount": amount})
    return transaction.state
