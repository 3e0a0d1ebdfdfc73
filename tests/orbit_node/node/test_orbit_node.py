"""OrbitNode: startup, joining, the operator service, access control and shutdown."""

import errno
import logging
import re
import signal
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from itertools import count
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._operations import service as operator_service
from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.node.readiness import Stage
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import ConfigurationError, ConnectionLost, RpcError, StorageError
from orbit_net.model import AddressableReference, NodeId, key_of
from orbit_net.net import TlsConfig
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit.node import (
    DrainRequest,
    GetReportRequest,
    ListTransactionsRequest,
    NodePhase,
    ResolveTransactionRequest,
)
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity, node_uri
from orbit_net.status import Status
from orbit_net.transactions import TransactionId, TransactionOperation
from support.bank_node import Counter, Purse, purse
from support.certificates import HOSTS
from support.echo import Echo
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


def config(security=None, **sections):
    """Return the configuration of a node that is alone, on any port."""
    sections["node"] = {"name": "a", "listen": "127.0.0.1:0", "raft": True, "data": ":memory:"} | sections.get(
        "node", {}
    )
    loaded = NodeConfig.load(environment={}, **sections)
    return loaded if security is None else _with(loaded, security)


def _with(loaded, security):

    return replace(loaded, security=security)


class Sleeper:
    """Says that it has begun, and does not end."""

    def __init__(self, begun):
        self._begun = begun

    async def sleep(self):
        """Do so."""
        self._begun.set()
        await anyio.sleep_forever()


@asynccontextmanager
async def operated(node):
    """Enter a node, and give the stub of an operator."""
    with anyio.fail_after(HANG):
        async with node, Channel(node.address) as channel:
            yield OperatorServiceStub(channel)


async def health(node, service):
    """Return the status of a service, as a probe sees it."""
    async with Channel(node.address) as channel:
        return (await HealthStub(channel).check(HealthCheckRequest(service=service))).status.name


async def test_node_report_shows_raft_actor_transaction_and_call_statistics():
    node = OrbitNode(config())
    node.register(Counter)
    node.register_participant("Purse", Purse())
    async with operated(node) as operator:
        await node.wait_ready()
        assert await node.actors.proxy(Counter, "x").add(2) == 2
        async with node.transactions.coordinator.transaction() as transaction:
            await transaction.add_operation(purse("ann"), "change", -10)
        await operator.list_transactions(ListTransactionsRequest())
        report = await operator.get_report(GetReportRequest())
        assert (report.node_id, report.address, report.phase) == ("a", node.address, NodePhase.SERVING)
        assert (report.not_ready, report.raft.role, report.raft.leader) == ([], "leader", "a")
        assert [(one.node_id, one.votes, one.match_index) for one in report.raft.members] == [("a", True, 1)]
        [member] = report.members
        assert (member.node_id, member.address, member.actor_types) == ("a", node.address, ["Counter"])
        [actor] = report.actors
        assert (actor.type, actor.active, actor.invocations) == ("Counter", 1, {"value": 1})
        assert (report.transactions.committed, report.transactions.aborted) == (1, 0)
        methods = {method.method: method for method in report.methods}
        asked = methods["/orbit.node.OperatorService/ListTransactions"]
        assert asked.calls == {"OK": 1}
        assert (sum(asked.latency.counts), len(asked.latency.counts)) == (1, len(asked.latency.bounds) + 1)
        links = {link.target: link for link in report.links}
        assert (links[node.address].state, links[node.address].errors) == ("ready", 0)


async def test_actor_type_registered_on_a_running_node_is_hosted():
    node = OrbitNode(config())
    async with operated(node) as operator:
        await node.wait_ready()
        node.register(Counter)
        assert await node.actors.proxy(Counter, "x").add(1) == 1
        assert (await operator.get_report(GetReportRequest())).members[0].actor_types == ["Counter"]


async def test_node_without_a_raft_leader_is_live_but_not_ready():
    peers = {"a": "127.0.0.1:1", "b": "127.0.0.1:2", "c": "127.0.0.1:3"}
    node = OrbitNode(config(peers=peers, node={"advertise": "127.0.0.1:1"}), [Echo()])
    with anyio.fail_after(HANG):
        async with node:
            [target] = node.server.addresses
            async with Channel(target) as channel:
                stub = HealthStub(channel)
                statuses = {
                    name: (await stub.check(HealthCheckRequest(service=name))).status.name
                    for name in ("liveness", "readiness", "", "orbit", "test.Echo")
                }
                report = await OperatorServiceStub(channel).get_report(GetReportRequest())
            assert statuses == dict.fromkeys(statuses, "NOT_SERVING") | {"liveness": "SERVING"}
            assert ["leader" in reason for reason in report.not_ready] == [True]


@pytest.mark.slow(all_loops=True)
async def test_sigterm_runs_and_logs_the_shutdown_steps_in_order(caplog):
    caplog.set_level(logging.INFO, "orbit_net.node")
    node = OrbitNode(config())
    async with operated(node) as operator, anyio.create_task_group() as tasks:
        await node.wait_ready()
        assert await health(node, "readiness") == "SERVING"
        await operator.get_report(GetReportRequest())

        async def end():
            await anyio.lowlevel.checkpoint()
            signal.raise_signal(signal.SIGTERM)

        tasks.start_soon(end)
        await node.run()
        assert node.stage is Stage.GONE
    steps = [record.step for record in caplog.records if hasattr(record, "step")]
    assert steps == ["leadership", "actors", "peers", "calls"]
    assert re.search("default:a .*stopped", caplog.messages[-1])


async def test_second_sigterm_stops_the_node_without_waiting_for_actors():
    begun = anyio.Event()

    node = OrbitNode(config(drain={"actors": "1h"}))
    node.register(Sleeper, factory=lambda _: Sleeper(begun))
    with anyio.fail_after(HANG):
        async with node, anyio.create_task_group() as tasks:
            await node.wait_ready()

            async def end():
                await begun.wait()
                signal.raise_signal(signal.SIGTERM)
                await node.wait_stage(Stage.LEAVING)
                signal.raise_signal(signal.SIGTERM)

            tasks.start_soon(node.actors.ref("Sleeper", "x").invoke, "sleep")
            tasks.start_soon(end)
            await node.run()
            tasks.cancel_scope.cancel()


async def test_abort_before_the_shutdown_task_has_started_is_not_lost():
    async with OrbitNode(config(drain={"notice": "1h"})) as node:
        node.leave()
        node._shutdown.abort()
        with anyio.fail_after(HANG):
            await node.wait_stage(Stage.GONE)


async def test_drain_logs_a_timed_out_step_and_continues(caplog):
    node = OrbitNode(config(drain={"actors": "20ms", "calls": "100ms"}))
    begun = anyio.Event()

    async def sleep():
        with pytest.raises(ConnectionLost, match="its node is shutting down"):
            await node.actors.ref("Sleeper", "x").invoke("sleep")

    node.register(Sleeper, factory=lambda _: Sleeper(begun))
    with anyio.fail_after(HANG):
        async with node, anyio.create_task_group() as tasks:
            await node.wait_ready()
            tasks.start_soon(sleep)
            await begun.wait()
            await node.drain()
            tasks.cancel_scope.cancel()
    assert "step 'actors' timed out after 0.02 s" in caplog.text


@pytest.mark.slow
async def test_operator_drain_request_stops_the_node():
    node = OrbitNode(config())
    async with operated(node) as operator:
        await node.wait_ready()
        await operator.drain(DrainRequest())
        await node.run()
        assert node.stage is Stage.GONE


async def in_doubt(node):
    """Have the node promise something to a coordinator that does not answer; return the transaction."""
    identity = TransactionId.generate(NodeId("lost"))
    operation = TransactionOperation("1", purse("ann"), "change", -10)
    await node.transactions.participants.prepare(purse("ann"), identity, [operation])
    return identity


async def test_operator_can_list_and_resolve_an_in_doubt_transaction():
    node = OrbitNode(config())
    node.register_participant("Purse", Purse())
    async with operated(node) as operator:
        identity = await in_doubt(node)
        [found] = (await operator.list_transactions(ListTransactionsRequest(in_doubt=True))).transactions
        assert (found.transaction_id, found.coordinator, found.role) == (identity.id, "lost", "participant")
        assert found.actors == ["Purse/ann"]
        assert (await operator.get_report(GetReportRequest())).transactions.in_doubt == 1
        answer = await operator.resolve_transaction(ResolveTransactionRequest(identity.id, commit=True))
        assert answer.actors == ["Purse/ann"]
        assert node.transactions.state(purse("ann")) == 90
        with pytest.raises(RpcError) as caught:
            await operator.resolve_transaction(ResolveTransactionRequest(identity.id, commit=True))
        assert caught.value.status is Status.NOT_FOUND


async def test_coordinator_lists_an_active_transaction_until_it_ends():
    node = OrbitNode(config())
    node.register_participant("Purse", Purse())
    async with operated(node) as operator:
        async with node.transactions.coordinator.transaction() as transaction:
            await transaction.add_operation(purse("ann"), "change", 1)
            [found] = (await operator.list_transactions(ListTransactionsRequest())).transactions
            assert (found.transaction_id, found.role, found.phase) == (transaction.id.id, "coordinator", "active")
            assert found.actors == ["Purse/ann"]
            assert (await operator.list_transactions(ListTransactionsRequest(in_doubt=True))).transactions == []
        assert (await operator.list_transactions(ListTransactionsRequest())).transactions == []


async def test_transaction_list_is_oldest_first_and_flags_truncation(monkeypatch):
    seconds = count(1_000)
    clocks = SimpleNamespace(time=lambda: next(seconds), monotonic=time.monotonic)
    monkeypatch.setattr("orbit_net._operations.transactions.time", clocks)
    node = OrbitNode(config())
    node.register_participant("Purse", Purse())
    async with operated(node) as operator:
        identities = [
            TransactionId(f"{number:08x}-0000-4000-8000-000000000000", NodeId("lost"), number) for number in (3, 1, 2)
        ]
        for identity in identities:
            actor = AddressableReference("Purse", key_of(identity.id))
            await node.transactions.participants.prepare(actor, identity, [TransactionOperation("1", actor, "x", 1)])
        answer = await operator.list_transactions(ListTransactionsRequest(limit=2))
        assert [one.transaction_id[7] for one in answer.transactions] == ["1", "2"]
        assert answer.more


async def test_authorize_hook_can_deny_a_local_operator_request():
    refused = []

    def authorize(call):
        refused.append(call.method)
        return "not today" if call.method.endswith("Drain") else None

    secret = ClusterSecret("a secret of a cluster")
    node = OrbitNode(config(ClusterSecurity(secret=secret, authorize=authorize)))
    async with operated(node) as operator:
        assert (await operator.get_report(GetReportRequest())).node_id == "a"
        with pytest.raises(RpcError, match="not today") as caught:
            await operator.drain(DrainRequest())
        assert caught.value.status is Status.PERMISSION_DENIED
        assert node.stage is not Stage.LEAVING


async def test_remote_operator_needs_node_credentials_to_drain_but_not_to_read(monkeypatch):
    monkeypatch.setattr(operator_service, "is_local", lambda peer: False)
    secret = ClusterSecret("a secret of a cluster")
    security = ClusterSecurity(secret=secret)
    async with operated(OrbitNode(config(security))) as operator:
        assert (await operator.get_report(GetReportRequest())).node_id == "a"
        with pytest.raises(RpcError, match="requires a node's certificate"):
            await operator.drain(DrainRequest())
    node = OrbitNode(config(security))
    with anyio.fail_after(HANG):
        async with node:
            settings = ChannelSettings(authenticate=security.prover(NodeId("a")))
            async with Channel(node.address, settings=settings) as channel:
                await OperatorServiceStub(channel).drain(DrainRequest())
            await node.wait_stage(Stage.GONE)


async def test_node_cannot_run_before_opening_or_be_opened_twice():
    node = OrbitNode(config())
    with pytest.raises(ConfigurationError, match="async with"):
        await node.run()
    async with node:
        assert "default:a" in repr(node)
    with pytest.raises(ConfigurationError, match="once"):
        await node.open()


@pytest.mark.once  # the others have no Prometheus
async def test_node_fails_to_open_when_its_metrics_port_is_in_use():
    with anyio.fail_after(HANG):
        async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener:
            address = f"127.0.0.1:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
            node = OrbitNode(config(telemetry={"metrics": address}, directory={"kind": "raft"}))
            with pytest.raises(ConfigurationError, match=str(errno.EADDRINUSE)):
                await node.open()
        with pytest.raises(ConfigurationError, match="a list of services"):
            OrbitNode(config(), Echo())


async def test_node_run_raises_the_error_of_a_failed_raft_storage(monkeypatch):
    node = OrbitNode(config())
    with anyio.fail_after(HANG):
        async with node:
            await node.wait_ready()

            def fail(*_):
                raise StorageError("the disk is full")

            monkeypatch.setattr(node.raft.storage, "persist", fail)
            with pytest.raises(Exception, match="disk is full"):
                await node.raft.propose(encode_request(PutRequest(key=b"k")))
            with pytest.raises(StorageError, match="disk is full"):
                await node.run(signals=())


@pytest.mark.slow
@pytest.mark.parametrize("secret", [None, "a secret of a cluster"])
async def test_single_node_joins_its_own_raft_directory_and_publishes_new_types(secret):
    security = None if secret is None else ClusterSecurity(secret=ClusterSecret(secret))
    node = OrbitNode(config(security, directory={"kind": "raft"}))
    async with operated(node) as operator:
        assert "the node has not joined the directory yet" in (await operator.get_report(GetReportRequest())).not_ready
        node.register(Counter)
        assert await node.actors.proxy(Counter, "x").add(1) == 1  # which waits until it has joined
        await node.wait_ready()
        node.register(Sleeper)
        await node.actors.directory.resolve_addressable(AddressableReference("Sleeper", key_of("x")))
        [member] = (await operator.get_report(GetReportRequest())).members
        assert (member.address, member.status, member.actor_types) == (node.address, "ACTIVE", ["Counter", "Sleeper"])
        await node.drain()


@pytest.mark.once  # the others have no Prometheus
async def test_node_serves_prometheus_metrics_or_names_the_missing_extra(monkeypatch):
    node = OrbitNode(config(telemetry={"metrics": "127.0.0.1:0"}))
    with anyio.fail_after(HANG):
        async with node:
            await node.wait_ready()
            [address] = node._page.addresses
            host, _, port = address.rpartition(":")
            async with await anyio.connect_tcp(host, int(port)) as stream:
                await stream.send(b"GET /metrics HTTP/1.0\r\n\r\n")
                page = b"".join([part async for part in stream]).decode()
    assert 'orbit_raft_leads{orbit_node="default:a"} 1.0' in page
    monkeypatch.setitem(sys.modules, "orbit_net.telemetry.prometheus", None)
    with pytest.raises(ConfigurationError, match="pip install"):
        OrbitNode(config(telemetry={"metrics": "127.0.0.1:0"}))


def sections(name, peers, site, tmp_path):
    """Return the configuration of a node, with a certificate of its own."""
    pair = site.authority.issue(name, hosts=(*HOSTS, node_uri(NodeId(name))))
    files = {key: str(path) for key, path in pair.write(tmp_path, name).items()}
    return {
        "node": {"name": name, "data": str(tmp_path / name)},
        "peers": peers,
        "directory": {"kind": "raft", "lease": 30},
        "security": {**files, "ca": str(site.ca), "client_verification": "required"},
        "raft": {"election_timeout": ["500ms", "1s"], "heartbeat_interval": "100ms"},
    }


@asynccontextmanager
async def cluster(names, site, tmp_path):
    """Give the nodes by their names, ready, and what their configurations have in common."""
    peers = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    async with AsyncExitStack() as stack:
        nodes = {}
        for name in peers:
            node = OrbitNode(NodeConfig.load(environment={}, **sections(name, peers, site, tmp_path)))
            node.register(Counter)
            node.register_participant("Purse", Purse())
            nodes[name] = await stack.enter_async_context(node)
        for node in nodes.values():
            await node.wait_ready()
        yield nodes, peers


@pytest.mark.release
async def test_mtls_cluster_serves_members_and_rejects_clients_without_certificates(site, tmp_path):
    with anyio.fail_after(HANG):
        async with cluster("ab", site, tmp_path) as (nodes, _):
            a, b = nodes["a"], nodes["b"]
            for key in ("k1", "k2", "k3", "k4"):
                counts = [await node.actors.proxy(Counter, key).add(1) for node in (a, b)]
                assert counts == [1, 2]

            async def work(transaction):
                for number, name in enumerate(("ann", "ben", "cat", "dan")):
                    await transaction.add_operation(purse(name), "change", number)

            await a.transactions.coordinator.transact(work)
            async with Channel(a.address, tls=site.for_client()) as channel:
                with pytest.raises(RpcError):
                    await OperatorServiceStub(channel).get_report(GetReportRequest())
            own = TlsConfig(certificate=tmp_path / "b.crt", private_key=tmp_path / "b.key", ca=site.ca)
            async with Channel(a.address, tls=own) as channel:
                operator = OperatorServiceStub(channel)
                report = await operator.get_report(GetReportRequest())
                assert {member.node_id for member in report.members} == {"a", "b"}
                assert {(member.node_id, member.votes) for member in report.raft.members} == {("a", True), ("b", True)}
                await operator.drain(DrainRequest())
            await a.wait_stage(Stage.GONE)
            # A majority of two is both: the cluster stands still now, and b is alive.
            assert b.stage is Stage.SERVING


@pytest.mark.release
async def test_joining_node_becomes_ready_after_it_is_added_to_raft(site, tmp_path):
    with anyio.fail_after(HANG):
        async with cluster("ac", site, tmp_path) as (nodes, peers):
            peers = {**peers, "b": f"127.0.0.1:{free_ports(1)[0]}"}
            config = sections("b", peers, site, tmp_path)
            config["node"]["joins"] = True
            async with OrbitNode(NodeConfig.load(environment={}, **config)) as late:
                late.register(Counter)
                assert late.raft.get_cluster_nodes() == []
                leader = nodes[(await nodes["a"].raft.wait_leader()).key]
                await leader.raft.add_node(late.node_id, late.address)
                await late.wait_ready()
                assert late.raft.get_leader() == leader.node_id
                assert {info.id.key for info in late.directory.nodes} == {"a", "b", "c"}
                await late.drain()


@pytest.mark.slow
async def test_node_fails_to_open_when_its_port_is_in_use(site, tmp_path):
    with anyio.fail_after(HANG):
        async with cluster("a", site, tmp_path) as (nodes, peers):
            other = tmp_path / "other"
            other.mkdir()
            second = OrbitNode(NodeConfig.load(environment={}, **sections("a", peers, site, other)))
            with pytest.raises(ConfigurationError, match="in use"):
                await second.open()
            assert second.raft.storage.directory == other / "a" / "raft"
            assert nodes["a"].stage is Stage.SERVING


async def test_background_job_starts_on_a_ready_node_and_its_cleanup_can_call_actors():
    seen = []

    async def endless():
        seen.append(node.stage)
        try:
            node.leave()
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                seen.append(await node.actors.proxy(Counter, "x").add(1))

    async with OrbitNode(config()) as node:
        node.register(Counter)
        await node.run(signals=(), background=[endless])
    assert seen == [Stage.SERVING, 1]


async def test_plain_function_is_rejected_as_a_background_job_without_being_called():
    def job():
        pytest.fail("it would hold the event loop")

    async with OrbitNode(config()) as node:
        with pytest.raises(ConfigurationError, match="an async function"):
            await node.run(signals=(), background=[job])


async def test_failed_background_job_shuts_its_node_down():
    async def job():
        raise StorageError("full")

    async with OrbitNode(config()) as node:
        with pytest.raises(StorageError, match="full"):
            await node.run(signals=(), background=[job])
        assert node.stage is Stage.GONE


async def test_node_that_stops_before_it_is_ready_starts_no_background_job():
    async with OrbitNode(config()) as node:
        node.leave()
        await node.run(signals=(), background=[lambda: pytest.fail("started")])
