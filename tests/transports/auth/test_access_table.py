"""Every method of a secured node, called by every kind of caller, with and without each header that nodes send."""

import re
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import NamedTuple

import anyio
import pytest

from orbit_net._actors.classes.repair import Repair
from orbit_net._operations import service as operator_service
from orbit_net._orbit_node.durable.turns.repair_turns import invocation_of
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.model import AddressableReference, Message, MessageConverter, NodeId, NodeStatus, StringKey
from orbit_net.net import TlsConfig
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto import etcdserverpb as etcd
from orbit_net.proto.orbit import consensus as raft
from orbit_net.proto.orbit import node as operator
from orbit_net.proto.orbit import transactions as tx
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, ProofProto
from orbit_net.raft import GrpcRaftTransport, RaftConfig, RaftConsensus, start_raft_server
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import current_call
from orbit_net.status import Status
from support.bank_node import Counter
from support.certificates import HOSTS, Authority
from support.embedded_nodes import CLAIM_CALLS
from support.etcd_server import free_ports
from support.raftmembers import stand
from support.settle import until
from support.timeouts import HANG
from support.untrusted_clients import invocation, node_id
from support.wallets import Wallet

pytestmark = pytest.mark.anyio

ROOT = Path(__file__).parents[3]
SECRET = ClusterSecret("the secret of this cluster")
STATE_KEY = b"/orbit/default:state/actors/Wallet/ann"


class Case(NamedTuple):
    """The circumstances of a call."""

    member: bool
    header: str | None
    authorized: bool


# --- rules: whether a call is served ---------------------------------------------------------------


def anyone(case):
    return True


def nobody(case):
    return False


def authorized(case):
    return case.authorized


def members(case):
    return case.member


def operators(case):
    return case.member and case.authorized


def members_or_authorized(case):
    return case.member or case.authorized


def announced_or_authorized(case):
    return (case.member and case.header == "announcement") or case.authorized


def forwarded_or_authorized(case):
    return (case.member and case.header == "forwarded") or case.authorized


def key_space_operators(case):
    return case.member and forwarded_or_authorized(case)


# --- requests, which take the name that the caller claims --------------------------------------------


def transaction(name):
    return tx.TransactionIdProto(id="00000001-0000-4000-8000-000000000000", coordinator_node=name, created_at=1)


def read(name):
    return tx.TransactionMessageProto(read=tx.ReadMessage(transaction(name)))


def query(name):
    return tx.TransactionMessageProto(query_status=tx.QueryStatusMessage(transaction(name)))


def send(message):
    return lambda name: tx.TransactionMessageRequest(name, "Purse", "p", message(name), inline_reply=True)


def broadcast(message):
    return lambda name: tx.BroadcastMessageRequest(name, [tx.Target("Purse", "p")], message(name), inline_reply=True)


def view(name):
    return operator.HomesView(node=name, homes=[operator.ShardHome(shard="a", node="a")])


def vote(name):
    return raft.VoteRequestProto(candidate_id=name)  # term 0 is stale, so it changes nothing


def snapshot(name):
    return raft.SnapshotChunkProto(0, name, last_index=1, membership=b'{"voters": ["a"]}')


def invoke(method="add", **options):
    return lambda name: invocation(1, "x", method, kind="Counter", source=name, **options)


def repair(**fields):
    def make(name):
        invocation = invocation_of(AddressableReference("Wallet", StringKey("x")), Repair("delete"))
        return replace(MessageConverter.to_proto(Message(1, invocation, NodeId(name))), **fields)

    return make


def rows(service, rule, methods):
    """Return rows for methods that are called with an empty request."""
    return [(f"{service}/{method}", rule, None) for method in methods.split()]


TABLE = [
    *rows("grpc.health.v1.Health", anyone, "Check List Watch"),
    *rows("orbit.shared.HealthService", anyone, "Check Watch"),
    ("orbit.shared.MembershipService/Prove", anyone, lambda name: ProofProto()),  # the first response is the challenge
    ("orbit.shared.ConnectionService/GetConnectionInfo", announced_or_authorized, None),
    (
        "orbit.shared.ConnectionService/GetConnectionInfo",
        members_or_authorized,
        lambda name: ConnectionInfoRequestProto(source=node_id(name)),
    ),
    ("orbit.shared.ConnectionService/OpenStream", authorized, invoke()),
    ("orbit.shared.ConnectionService/OpenStream", authorized, invoke(client="10.0.0.9")),
    ("orbit.shared.ConnectionService/OpenStream", operators, invoke(rerouted=True)),
    ("orbit.shared.ConnectionService/OpenStream", operators, invoke(declined=["c"])),
    ("orbit.shared.ConnectionService/OpenStream", members_or_authorized, invoke("_orbit_remind")),
    ("orbit.shared.ConnectionService/OpenStream", authorized, invoke("_orbit_remind", client="10.0.0.9")),
    ("orbit.shared.ConnectionService/OpenStream", members, repair()),
    ("orbit.shared.ConnectionService/OpenStream", nobody, repair(client="10.0.0.9")),
    ("orbit.transactions.TransactionService/SendTransactionMessage", members, send(read)),
    ("orbit.transactions.TransactionService/SendTransactionMessage", members_or_authorized, send(query)),
    ("orbit.transactions.TransactionService/BroadcastTransactionMessage", members, broadcast(read)),
    ("orbit.transactions.TransactionService/BroadcastTransactionMessage", members_or_authorized, broadcast(query)),
    *rows("orbit.transactions.TransactionService", authorized, "TransactionHealthCheck GetTransactionStatus"),
    ("orbit.transactions.TransactionExchange/Exchange", members, tx.ExchangeRequestsProto),
    ("orbit.consensus.RaftConsensus/RequestVote", members, vote),
    ("orbit.consensus.RaftConsensus/AppendEntries", members, lambda name: raft.AppendEntriesRequestProto(0, name)),
    ("orbit.consensus.RaftConsensus/Exchange", members, lambda name: raft.PeerMessageProto(vote_request=vote(name))),
    ("orbit.consensus.RaftConsensus/InstallSnapshot", members, snapshot),
    *rows("orbit.node.OperatorService", authorized, "GetReport ListTransactions"),
    *rows("orbit.node.OperatorService", operators, "ResolveTransaction Drain"),
    *rows("orbit.node.OperatorService", members, "ChangeGroup"),
    *rows("orbit.node.StateService", operators, "ListActors GetState RepairState CheckSchema MigrateState"),
    *rows("orbit.node.StateService", operators, "AcceptSchema ReadStates LoadStates"),
    *rows("orbit.node.HomesService", authorized, "GetHomes"),
    *rows("orbit.node.HomesService", operators, "HandOver AcceptLoss Backup"),
    ("orbit.node.HomesService/ExchangeViews", members_or_authorized, view),
    ("orbit.node.HomesService/ImportState", members, lambda name: operator.StatePart(view=view(name))),
    *rows("etcdserverpb.KV", forwarded_or_authorized, "Range Put DeleteRange Txn Compact"),
    ("etcdserverpb.KV/Range", key_space_operators, lambda name: etcd.RangeRequest(key=STATE_KEY)),
    (
        "etcdserverpb.Watch/Watch",
        forwarded_or_authorized,
        lambda name: etcd.WatchRequest(create_request=etcd.WatchCreateRequest(key=b"k")),
    ),
    *rows("etcdserverpb.Lease", forwarded_or_authorized, "LeaseGrant LeaseRevoke LeaseKeepAlive"),
    *rows("etcdserverpb.Lease", forwarded_or_authorized, "LeaseTimeToLive LeaseLeases"),
    *rows("etcdserverpb.Cluster", forwarded_or_authorized, "MemberList"),
    *rows("etcdserverpb.Cluster", key_space_operators, "MemberAdd MemberRemove MemberUpdate MemberPromote"),
    *rows("etcdserverpb.Maintenance", forwarded_or_authorized, "Alarm Status Defragment MoveLeader"),
    *rows("etcdserverpb.Maintenance", key_space_operators, "Snapshot"),
]


def config_of(name, peers, security):
    config = NodeConfig.load(
        environment={},
        node={"name": name, "data": ":memory:"},
        peers=peers,
        directory={"kind": "raft", "lease": 60, "protected": False},
        raft={"election_timeout": [30.0, 60.0], "heartbeat_interval": 0.1},
        telemetry={"reflection": False, "channelz": False},
    )
    return replace(config, security=replace(security, trust_loopback=True))


def test_authorization_matrix_covers_every_method_of_every_cluster_service():
    node = OrbitNode(config_of("a", {"a": "127.0.0.1:1"}, ClusterSecurity(secret=SECRET)))
    listed = {path for path, _, _ in TABLE}
    assert {path.removeprefix("/") for path in handlers_of(node)} == listed
    listed |= CLAIM_CALLS.keys()  # only an EmbeddedNode serves these, and its own tests have their callers
    for file in (ROOT / "protos" / "orbit").rglob("*.proto"):  # also a service that a node does not serve by default
        text = file.read_text("utf-8")
        [package] = re.findall(r"^package (\S+);", text, re.MULTILINE)
        for service, body in re.findall(r"^service (\w+) {(.*?)^}", text, re.MULTILINE | re.DOTALL):
            assert {f"{package}.{service}/{method}" for method in re.findall(r"rpc (\w+)\(", body)} <= listed


def handlers_of(node):
    return node.server._handlers


def authorize(what):
    """Deny the calls that ask for it, so that the nodes' own calls pass."""
    return current_call().metadata.get("deny")


class Cluster:
    """The running nodes a and b, and the credentials of any name. ``[peers]`` also lists c, which is no member."""

    def __init__(self, folder, credentials):
        self._folder, self._authority = folder, Authority() if credentials == "certificates" else None

    def security(self, name, **hooks):
        if self._authority is None:
            return ClusterSecurity(secret=None if name is None else SECRET, **hooks)
        files = {} if name is None else self._authority.issue(hosts=[*HOSTS, name]).write(self._folder, name)
        return ClusterSecurity(tls=TlsConfig(ca=self._authority.pem, client_verification="optional", **files), **hooks)

    def channel(self, name):
        """Return a channel to a with the credentials of ``name``, or with none."""
        security = self.security(name)
        settings = security.introduced(NodeId(name or "anonymous"), ChannelSettings())
        return Channel(self.node.address, tls=security.tls, settings=settings)


async def found_with_c(a, peers, security):
    """Run the Raft of the third voter until the cluster is founded."""
    addresses = {NodeId(name): address for name, address in peers.items()}
    config = RaftConfig(election_timeout=(30.0, 60.0))
    async with (
        RaftConsensus(NodeId("c"), list(addresses), config, security=security) as c,
        anyio.create_task_group() as tasks,
    ):
        await c.start(GrpcRaftTransport(c.node_id, addresses))
        await tasks.start(start_raft_server, c, peers["c"])
        stand(a.raft)
        await until(a.raft.is_leader)
        tasks.cancel_scope.cancel()


@asynccontextmanager
async def running(folder, credentials, *, removed_by="raft"):
    cluster = Cluster(folder, credentials)
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    allow = {NodeId("a"), NodeId("b")}.__contains__ if removed_by == "allow" else None
    a, b = (
        OrbitNode(config_of(name, peers, cluster.security(name, authorize=authorize, allow=allow))) for name in "ab"
    )
    cluster.node = a
    with anyio.fail_after(HANG):
        async with a, b:
            for node in (a, b):
                node.register(Counter)
                node.register(Wallet)
            await found_with_c(a, peers, cluster.security("c"))
            for node in (a, b):
                await node.wait_ready()
            await until(lambda: a.directory.knows(b.node_id))
            if removed_by == "raft":
                await a.raft.remove_node(NodeId("c"))
            yield cluster
            for node in (b, a):
                await node.directory.set_status(NodeStatus.STOPPED)  # needs a majority


async def is_served(channel, path, handler, request, metadata):
    """Return whether a call passes the access checks. It may still fail, since most requests are empty."""
    options = {"metadata": metadata, "timeout": HANG}
    try:
        async with channel.request(path, handler.cardinality, type(request), handler.reply_type, **options) as call:
            await call.send_message(request, end=not path.endswith(("/Exchange", "Watch/Watch")))
            reply = await call.recv_message()
            call.close()
    except RpcError as error:
        if error.status in (Status.UNIMPLEMENTED, Status.UNKNOWN, Status.UNAVAILABLE):
            raise
        return error.status is not Status.PERMISSION_DENIED
    # A stream of invocations rejects single messages.
    return not re.search("denied by the hook|only cluster members", repr(reply))


@pytest.mark.release
@pytest.mark.once
@pytest.mark.parametrize(
    ("credentials", "removed_by"), [("certificates", "raft"), ("secret", "raft"), ("certificates", "allow")]
)
async def test_every_rpc_enforces_the_authorization_matrix_for_every_kind_of_caller(
    tmp_path, monkeypatch, credentials, removed_by
):
    monkeypatch.setattr(operator_service, "is_local", lambda peer: False)
    monkeypatch.setattr(OrbitNode, "leave", lambda node: None)
    callers = {"anonymous": None, "non-member": "reports", "removed member": "c", "member": "b"}
    if removed_by == "allow":
        del callers["anonymous"], callers["non-member"]  # the same as without `allow`
    wrong = []
    async with running(tmp_path, credentials, removed_by=removed_by) as cluster, AsyncExitStack() as stack:
        handlers = handlers_of(cluster.node)
        table = [row for row in TABLE if credentials == "secret" or "MembershipService" not in row[0]]
        for kind, name in callers.items():
            channel = await stack.enter_async_context(cluster.channel(name))
            for claim in [name] if name in ("b", "c") else ["reports", "b"]:
                headers = {
                    None: {},
                    "forwarded": {"orbit-sent-on-by": claim},
                    "announcement": {"orbit-node": claim, "orbit-node-status": "ACTIVE"},
                    "cluster ID": cluster.node.raft.recognition.metadata,
                }
                for (path, rule, make), header, allowed in product(table, headers, (False, True)):
                    case = Case(kind == "member", header, allowed)
                    expected = rule(case)
                    # A client may be rejected for a name that it cannot prove, or that `allow` excludes.
                    if expected and not case.member and (claim != name or removed_by == "allow") and (make or header):
                        continue
                    handler = handlers[f"/{path}"]
                    request = make(claim) if make else handler.request_type()
                    metadata = headers[header] | ({} if allowed else {"deny": "denied by the hook"})
                    if await is_served(channel, f"/{path}", handler, request, metadata) != expected:
                        wrong.append(f"{path} ({rule.__name__}): {kind} as {claim}, {case}: expected {expected}")
    assert not wrong, "\n".join(wrong)
