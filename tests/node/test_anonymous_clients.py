"""No combination of security settings admits a client without credentials, unless the program asks for that."""

from contextlib import AsyncExitStack
from itertools import product

import pytest

from orbit_net.actors import connect
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import ConfigurationError, OrbitError, RpcError
from orbit_net.interceptors import BearerAuthentication
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import NodeId
from orbit_net.node import EmbeddedNode
from orbit_net.proto.etcdserverpb import MemberListRequest, MemberRemoveRequest, PutRequest, RangeRequest
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub
from orbit_net.proto.orbit.node import GetReportRequest, GetStateRequest, ListActorsRequest, ReadStatesRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub, StateServiceStub
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from support.embedded_nodes import peers_named, running, secret
from support.group_actors import Wallet

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

DOORS = {
    "stream": lambda channel: ConnectionServiceStub(channel).get_connection_info(ConnectionInfoRequestProto()),
    "keys": lambda channel: StateServiceStub(channel).list_actors(ListActorsRequest(type="Wallet")),
    "scan": lambda channel: anext(StateServiceStub(channel).read_states(ReadStatesRequest(type="Wallet"))),
    "show": lambda channel: StateServiceStub(channel).get_state(GetStateRequest(id="Wallet/ann")),
    "status": lambda channel: OperatorServiceStub(channel).get_report(GetReportRequest()),
    "get": lambda channel: KvStub(channel).range(RangeRequest(key=b"key")),
    "put": lambda channel: KvStub(channel).put(PutRequest(key=b"key")),
    "members": lambda channel: ClusterStub(channel).member_list(MemberListRequest()),
    "remove": lambda channel: ClusterStub(channel).member_remove(MemberRemoveRequest(id=1)),
}
OF_KEY_SPACE = {"get", "put", "members"}


async def verify(token):
    return None


def allow_all(what):
    return None


def key_space_node(name, peers, root, *, public=False, **options):
    keyspace = Keyspace()
    node = EmbeddedNode(name, peers, data=root / name, actors=[Wallet], state_machine=keyspace, **options)
    etcd = KeyspaceServer(node.raft, keyspace, addresses={NodeId(each): peers[each] for each in peers})
    for service in etcd.services:
        node.server.add_service(service, public=public)
    return node, etcd


async def open_doors(address, tls=None):
    """Return the names of the calls for which a client without credentials is not rejected."""
    found = set()
    async with Channel(address, tls=tls) as channel:
        for name, call in DOORS.items():
            try:
                await call(channel)
            except RpcError as error:
                if error.status in (Status.UNAUTHENTICATED, Status.PERMISSION_DENIED, Status.UNAVAILABLE):
                    continue
            found.add(name)
    async with connect(address, tls=tls) as client:
        try:
            await client.actor(Wallet, "ann", timeout=10 if "stream" in found else 0.1).read()
        except OrbitError:
            return found
    return found | {"call"}


def expected_doors(certificates, authorize, authenticate, may_read, anonymous):
    """Return the open doors, or None if the node must refuse the settings."""
    identifies = authenticate or certificates == "required"
    if not anonymous:
        return None if anonymous is None and authorize and not identifies else set()
    if identifies or not authorize:
        return None
    return {"stream", "call", *OF_KEY_SPACE, *(["keys", "scan"] if may_read else [])}


SETTINGS = list(product([None, "optional", "required"], *[[False, True]] * 3, [None, False, True]))


def name_of(settings):
    certificates, *rules, anonymous = settings
    names = [name for name, is_set in zip(["authorize", "authenticate", "may_read"], rules, strict=True) if is_set]
    return "-".join([f"certificates={certificates}", *names, f"anonymous={anonymous}"])


@pytest.mark.once
@pytest.mark.parametrize("settings", SETTINGS, ids=name_of)
async def test_client_without_credentials_is_rejected_unless_the_node_has_anonymous(tmp_path, site, settings):
    certificates, authorize, authenticate, may_read, anonymous = settings
    peers = peers_named("a")
    pair = certificates and site.authority.issue("a", hosts=("127.0.0.1", "a"))
    options = {
        "security": ClusterSecurity(
            tls=certificates and site.for_mtls(pair, client_verification=certificates),
            secret=ClusterSecret("sixteen bytes or more"),
            authorize=allow_all if authorize else None,
        ),
        "authenticate": BearerAuthentication(verify) if authenticate else None,
        "may_read": (lambda call: True) if may_read else None,
        "anonymous": anonymous,
    }
    expected = expected_doors(*settings)
    if expected is None:
        with pytest.raises(ConfigurationError, match="anonymous=True"):
            key_space_node("a", peers, tmp_path, **options)
        return
    node, etcd = key_space_node("a", peers, tmp_path, **options)
    async with running([node]), etcd:
        assert await open_doors(peers["a"], certificates and site.for_client()) == expected


async def test_public_key_space_opens_nothing_else(tmp_path):
    peers = peers_named("a")
    node, etcd = key_space_node("a", peers, tmp_path, public=True, security=secret())
    async with running([node]), etcd:
        assert await open_doors(peers["a"]) == OF_KEY_SPACE


async def test_authorize_does_not_let_a_client_change_the_members_of_a_node_that_has_only_tls(tmp_path, site):
    peers = peers_named("a")
    security = ClusterSecurity(tls=site.for_server(), authorize=allow_all)
    node, etcd = key_space_node("a", peers, tmp_path, security=security, anonymous=True)
    async with running([node]), etcd:
        assert await open_doors(peers["a"], site.for_client()) == {"stream", "call", *OF_KEY_SPACE}


async def test_holder_of_the_secret_uses_the_key_space_through_each_node(tmp_path):
    peers = peers_named("a", "b")
    nodes, servers = zip(*(key_space_node(name, peers, tmp_path, security=secret()) for name in peers), strict=True)
    settings = ChannelSettings(authenticate=secret().prover(NodeId("worker")))
    async with running(nodes), AsyncExitStack() as stack:
        for etcd in servers:
            await stack.enter_async_context(etcd)
        for name, address in peers.items():
            async with Channel(address, settings=settings) as channel:
                await KvStub(channel).put(PutRequest(key=b"key", value=name.encode()))
                assert (await DOORS["get"](channel)).kvs[0].value == name.encode()


@pytest.mark.parametrize("rule", [{"may_read": lambda call: False}, {"anonymous": False}], ids=lambda rule: min(rule))
async def test_rule_that_needs_security_is_refused_without_it(tmp_path, rule):
    with pytest.raises(ConfigurationError, match=f"{min(rule)}= needs security="):
        EmbeddedNode("a", peers_named("a"), data=tmp_path, actors=[Wallet], **rule)
