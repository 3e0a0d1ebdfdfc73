"""Client interceptors on pools, actor links, the Raft transport and the transaction sender."""

import logging

import anyio
import pytest

from orbit_net.actors import ActorNode
from orbit_net.client import ConnectionPool
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, ConnectError, OrbitError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.raft import GrpcRaftTransport, RaftConsensus, RaftService
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork, virtual_time
from orbit_net.transactions import Commit, GrpcTransactionMessageSender, TransactionId, TransactionNode
from support.cluster import FAST, cluster, owned_by
from support.echo import Echo, EchoStub, RawCodec
from support.recording_interceptors import counting
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


class Sick:
    """Raises what is no error of ours until it is well, and counts the calls that it lets pass."""

    def __init__(self):
        self.well = False
        self.passed = []

    async def __call__(self, call, proceed):
        if not self.well:
            raise ValueError("a secret")
        self.passed.append(call.method)
        await proceed(call)


def errors(caplog):
    """Return the records of what was logged with a traceback."""
    return [record for record in caplog.records if record.levelno == logging.ERROR and record.exc_info]


async def test_pool_interceptors_run_on_every_endpoint_and_errors_reach_the_caller():
    counts, sick = {}, Sick()
    async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        for name in ("a:1", "b:1"):
            network.serve(name, server.serve_stream)
        options = {"codec": RawCodec(), "connector": network.connect}
        async with ConnectionPool(interceptors=[counting(counts), sick], **options) as pool:
            with pytest.raises(ValueError, match="secret"):
                await EchoStub(await pool.get_connection("a:1")).unary(b"x")
            sick.well = True
            for name in ("a:1", "b:1"):
                assert await EchoStub(await pool.get_connection(name)).unary(b"x") == b"x"
        assert sick.passed == ["/test.Echo/Unary"] * 2
        await network.close()


async def test_actor_link_recovers_after_its_interceptor_stops_failing(caplog):
    sick = Sick()
    async with virtual_time(), cluster("n1", "n2", settings=FAST, interceptors=[sick]) as ([one, two], _):
        [key] = owned_by(two)
        with pytest.raises(OrbitError, match="ValueError") as raised:
            await one.ref("Ledger", key, timeout=0.05).invoke("add", 1)
        assert "secret" not in str(raised.value)
        assert errors(caplog)
        sick.well = True
        assert await one.ref("Ledger", key, timeout=HANG).invoke("add", 1) == 1
        await two.drain()
        assert {method.rpartition("/")[2] for method in sick.passed} == {"OpenStream", "GetConnectionInfo"}


@pytest.mark.slow
async def test_raft_transport_logs_a_failing_interceptor_once_and_recovers(caplog):
    sick = Sick()
    here, there = NodeId("a"), NodeId("b")
    other = RaftConsensus(there, [here, there])
    async with other, Server([RaftService(other)]) as server, RaftConsensus(here, [here, there]) as consensus:
        [address] = await server.listen("127.0.0.1:0")
        await consensus.start(GrpcRaftTransport(here, {there: address}, interceptors=[sick]))
        await until(lambda: errors(caplog))
        await other.start(GrpcRaftTransport(there, {}))
        sick.well = True
        assert await consensus.wait_leader(HANG) == here
        assert len(errors(caplog)) == 1
        assert sick.passed[0] == "/orbit.consensus.RaftConsensus/Exchange"


async def test_failing_interceptor_marks_transaction_broadcast_targets_as_failed():
    sick = Sick()
    actor = AddressableReference("Account", StringKey("1"))
    node = TransactionNode(NodeId("n1"), StaticNodeResolver([]))
    async with node, Server([node.service]) as server:
        [address] = await server.listen("127.0.0.1:0")
        info = NodeInfo(NodeId("n1"), "127.0.0.1", int(address.rpartition(":")[2]), NodeCapabilities(("Account",)))
        async with GrpcTransactionMessageSender(NodeId("x"), StaticNodeResolver([info]), interceptors=[sick]) as sender:
            identity = TransactionId.new(NodeId("x"))
            result = await sender.broadcast_message([actor], Commit(identity))
            assert isinstance(result.failed[actor], ConnectError)
            sick.well = True
            await sender.broadcast_message([actor], Commit(identity))
            assert len(sick.passed) == 1


@pytest.mark.parametrize(
    "make",
    [
        lambda options: ConnectionPool(**options),
        lambda options: GrpcRaftTransport(NodeId("a"), {}, **options),
        lambda options: ActorNode(NodeId("a"), StaticNodeResolver([]), **options),
        lambda options: GrpcTransactionMessageSender(NodeId("a"), StaticNodeResolver([]), **options),
        lambda options: TransactionNode(NodeId("a"), StaticNodeResolver([]), **options),
    ],
)
@pytest.mark.parametrize("options", [{"interceptors": ["x"]}, {"interceptors": "x"}, {"tls": "x"}], ids=str)
def test_invalid_interceptors_or_tls_are_rejected_at_construction(make, options):
    with pytest.raises(ConfigurationError, match=r"interceptor|tls"):
        make(options)
