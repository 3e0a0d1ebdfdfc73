"""The calls that are open when a node's server drains finish their transactions."""

from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.server import server as server_module
from orbit_net.client import BreakerState, Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import RpcError, TransactionAborted
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.net import TlsConfig
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.transactions import HealthCheckRequest
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.transactions import TransactionNode
from support.certificates import Authority
from support.settle import until
from support.timeouts import HANG
from support.tx_logs import memory_logs
from support.txnet import BankAccount, account, transfer

pytestmark = pytest.mark.anyio

PATH = "/test.Shop/Order"


class Shop:
    """A service whose handler runs ``work``."""

    def __init__(self, work=None):
        self.work = work

    def __mapping__(self):
        async def order(stream):
            request = await stream.recv_message()
            await self.work()
            await stream.send_message(request)

        return {PATH: Handler(order, Cardinality.UNARY_UNARY, HealthCheckRequest, HealthCheckRequest)}


async def order(channel):
    async with channel.request(PATH, Cardinality.UNARY_UNARY, HealthCheckRequest, HealthCheckRequest) as stream:
        await stream.send_message(HealthCheckRequest(), end=True)
        await stream.recv_message()


async def in_drain(server, shop, work, drain=None, tls=None):
    """Return the result of ``work``, which a handler runs once its server has closed its port."""
    called, results = anyio.Event(), []

    async def handle():
        called.set()
        await until(lambda: "draining" in repr(server))
        try:
            results.append(await work())
        except TransactionAborted as error:
            results.append(error)

    shop.work = handle
    with anyio.fail_after(HANG):
        async with Channel(server.addresses[0], tls=tls) as channel, anyio.create_task_group() as tasks:
            tasks.start_soon(order, channel)
            await called.wait()
            await (drain or partial(server.drain, 2 * HANG))()
    return results[0]


@asynccontextmanager
async def serving(resolver, name, *, host="127.0.0.1", port=0, listen_tls=None, server_options=None, **options):
    node, shop = TransactionNode(NodeId(name), resolver, **memory_logs(**options)), Shop()
    node.register(f"Account-{name}", BankAccount())
    security = options.get("security")
    services = [node.service, shop, *([security.service] if security and security.secret else [])]
    async with node, Server(services, **server_options or {}) as server:
        [target] = await server.listen(f"127.0.0.1:{port}", tls=listen_tls)
        port = int(target.rpartition(":")[2])
        resolver.add(NodeInfo(node.node_id, host, port, NodeCapabilities((f"Account-{name}",))))
        yield node, server, shop


@pytest.fixture
def ample_callback_grace(monkeypatch):
    """On a busy machine, two connects may take longer than the time for a drain's callbacks."""
    monkeypatch.setattr(server_module, "_DRAIN_CALLBACK_GRACE", HANG)


@pytest.mark.parametrize("was_used", [False, True])
async def test_open_call_reads_and_commits_on_its_own_node_in_one_attempt(was_used):
    async with serving(StaticNodeResolver([]), "a") as (node, server, shop):
        for _ in range(3 if was_used else 0):
            await transfer(node, account("a", 3), account("a", 4), 1)

        async def work():
            async with node.coordinator.transaction() as transaction:
                state = await transaction.read(account("a"))
                await transaction.add_operation(account("a"), "debit", {"amount": 30})
            return state

        assert await in_drain(server, shop, work) == {"balance": 100}
        assert node.state(account("a")) == {"balance": 70}
        assert not server.connections
        breakers = [endpoint.breaker for endpoint in (await node.sender.get_stats()).endpoints.values()]
        assert set(breakers) <= {BreakerState.CLOSED}


@pytest.mark.parametrize("place", ["server", "listener"])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_tls_and_interceptors_apply_to_the_own_node_in_a_drain(tmp_path, place, host):
    authority, peers, sent = Authority(), [], []
    (tmp_path / "ca.crt").write_bytes(authority.pem)
    pair = authority.issue("n", hosts=("a", "127.0.0.1", "localhost")).write(tmp_path, "a")
    tls = TlsConfig(ca=tmp_path / "ca.crt", client_verification="required", **pair)

    async def on_server(call, proceed):
        if "Transaction" in call.method:
            peers.append(call.peer)
        await proceed(call)

    async def on_client(call, proceed):
        sent.append(call.method)
        await proceed(call)

    options = {"security": ClusterSecurity(tls=tls), "interceptors": [on_client], "host": host}
    options["server_options"] = {"interceptors": [on_server], "tls": tls if place == "server" else None}
    options["listen_tls"] = tls if place == "listener" else None
    async with serving(StaticNodeResolver([]), "a", **options) as (node, server, shop):
        state = await in_drain(server, shop, partial(transfer, node, account("a"), account("a", 2), 1), tls=tls)
    assert state.kind.commits
    assert len(peers) == len(sent) == 2
    assert all(peer.certificate is not None and peer.host in ("127.0.0.1", "::1") for peer in peers)


async def test_cluster_secret_authenticates_the_own_node_in_a_drain():
    security = ClusterSecurity(secret=ClusterSecret("s" * 40))
    async with serving(StaticNodeResolver([]), "a", security=security) as (node, server, shop):
        state = await in_drain(server, shop, partial(transfer, node, account("a"), account("a", 2), 1))
    assert state.kind.commits


async def test_interceptor_can_deny_the_own_node_in_a_drain():
    async def deny(call, proceed):
        if call.method != PATH:
            call.abort(Status.PERMISSION_DENIED, "not you")
        await proceed(call)

    async with serving(StaticNodeResolver([]), "a", server_options={"interceptors": [deny]}) as (node, server, shop):
        error = await in_drain(server, shop, partial(transfer, node, account("a"), account("a", 2), 1))
    assert isinstance(error, TransactionAborted)
    assert "not you" in str(error)


async def test_own_node_is_unreachable_after_its_drain():
    async with serving(StaticNodeResolver([]), "a") as (node, server, shop):
        await in_drain(server, shop, partial(transfer, node, account("a"), account("a", 2), 1))
        with pytest.raises(RpcError) as raised:
            async with node.coordinator.transaction() as transaction:
                await transaction.read(account("a"))
    assert raised.value.status is Status.UNAVAILABLE


async def test_drain_of_a_second_server_leaves_the_route_to_the_listed_port():
    async with serving(StaticNodeResolver([]), "a") as (node, listed, _):
        shop = Shop()
        async with Server([node.service, shop]) as other:
            await other.listen("127.0.0.1:0")
            await in_drain(other, shop, partial(transfer, node, account("a"), account("a", 2), 1))
        assert listed.connections


@pytest.mark.slow
@pytest.mark.usefixtures("ample_callback_grace")
async def test_first_transaction_with_another_node_commits_in_a_drain_without_security():
    resolver = StaticNodeResolver([])
    async with serving(resolver, "a") as (node, server, shop), serving(resolver, "b") as (other, _, _):
        state = await in_drain(server, shop, partial(transfer, node, account("a"), account("b"), 1))
        assert state.kind.commits
        assert other.state(account("b")) == {"balance": 101}


@pytest.mark.slow
@pytest.mark.usefixtures("ample_callback_grace")
async def test_orbit_node_finishes_the_transactions_of_its_open_calls(tmp_path):
    shop = Shop()
    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": str(tmp_path)})
    node = OrbitNode(config, services=[shop])
    node.register_participant("Account-a", BankAccount())
    async with node:
        work = partial(transfer, node.transactions, account("a"), account("a", 2), 1)
        assert (await in_drain(node.server, shop, work, node.drain)).kind.commits


@pytest.mark.slow
@pytest.mark.usefixtures("ample_callback_grace")
@pytest.mark.parametrize("is_secured", [False, True])
async def test_rolling_restart_under_load_fails_no_accepted_call(tmp_path, is_secured):
    names, resolver = "abc", StaticNodeResolver([])
    running, accepted, finished = {}, [], []

    async def work(node):
        number = len(accepted)
        accepted.append(number)
        await anyio.sleep(0.05)  # the handler's other work, during which a drain closes the port
        changes = zip(names, ("debit", "credit", "credit"), (2, 1, 1), strict=True)
        await node.coordinator.transact([(account(name, number), kind, {"amount": n}) for name, kind, n in changes])
        finished.append(number)

    async def start(name, port=0):
        stack = AsyncExitStack()
        security = ClusterSecurity(secret=ClusterSecret("s" * 40)) if is_secured else None
        options = {"port": port, "directory": tmp_path / name, "security": security}
        node, server, shop = await stack.enter_async_context(serving(resolver, name, **options))
        shop.work = partial(work, node)
        return stack, node, server

    async def run(name, *, task_status):
        port = 0
        for _ in range(2):
            stack, node, server = await start(name, port)
            async with stack:
                running[name] = node, server
                if not port:
                    task_status.started()
                port = int(server.addresses[0].rpartition(":")[2])
                await server.wait_closed()

    async def load(target):
        while not stopped.is_set():
            try:
                async with Channel(target) as channel:
                    while not stopped.is_set():
                        await order(channel)
            except (RpcError, OSError):
                await anyio.sleep(0.05)  # the port is closed

    async def progress():
        goal = len(finished) + 12
        await until(lambda: len(finished) >= goal)

    stopped = anyio.Event()
    with anyio.fail_after(4 * HANG):
        async with anyio.create_task_group() as nodes:
            for name in names:
                await nodes.start(run, name)
            async with anyio.create_task_group() as clients:
                for name in names * 2:
                    clients.start_soon(load, running[name][1].addresses[0])
                for name in names:
                    await progress()
                    _, server = running[name]
                    await server.drain(HANG)
                    await until(lambda name=name, server=server: running[name][1] is not server)
                await progress()
                stopped.set()
            assert sorted(finished) == accepted
            await until(lambda: not any(node.service.in_doubt_transactions for node, _ in running.values()))
            for name, expected in zip(names, (98, 101, 101), strict=True):
                assert {running[name][0].state(account(name, n))["balance"] for n in accepted} == {expected}
            for _, server in running.values():
                server.close()
