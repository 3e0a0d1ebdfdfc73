"""Which callers a secured ``EmbeddedNode`` admits."""

import json

import pytest

from orbit_net.actors import connect
from orbit_net.channelz import Channelz, ChannelzRegistry
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import ConfigurationError, OrbitError, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.model import NodeId
from orbit_net.node import EmbeddedNode
from orbit_net.proto.grpc.channelz.v1 import GetServersRequest
from orbit_net.proto.grpc.channelz.v1.services import ChannelzStub
from orbit_net.proto.orbit.consensus import VoteRequestProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.proto.orbit.embedded import Route
from orbit_net.proto.orbit.embedded.services import ClaimServiceStub
from orbit_net.proto.orbit.node import DrainRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, HealthCheckRequest
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.proto.orbit.transactions import TransactionStatusRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.raft import ReplicatedKeyValue
from orbit_net.security import ClusterSecurity
from orbit_net.status import Status
from support.embedded_nodes import ANN, CLAIM_CALLS, Amount, change, host, member, peers_named, running, secret

pytestmark = pytest.mark.anyio


async def verify(token):
    return {"token-of-ann": "ann"}.get(token)


def who(request):
    return json.dumps(str(current_identity()))


def cluster(peers, root, security_of, **options):
    parts = {"participants": {"Account": Amount()}, "hosts": {"Account": "a"}, "invoke": lambda _: "7"}
    return running(member(name, peers, root, security=security_of(name), **parts, **options) for name in peers)


async def status_of(call):
    with pytest.raises(RpcError) as raised:
        await call
    return raised.value.status


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"authenticate": BearerAuthentication(verify)}], ids=["closed", "token"])
async def test_peers_use_every_part_and_an_anonymous_client_only_checks_health(tmp_path, options):
    peers = peers_named("a", "b")
    async with cluster(peers, tmp_path, lambda name: secret(), **options) as [_, node], Channel(peers["a"]) as channel:
        await change(node, ANN)
        await ReplicatedKeyValue(node.raft).put("colour", "green")

        await HealthServiceStub(channel).check(HealthCheckRequest(service="readiness"))
        statuses = [
            await status_of(ConnectionServiceStub(channel).get_connection_info(ConnectionInfoRequestProto())),
            await status_of(TransactionServiceStub(channel).get_transaction_status(TransactionStatusRequest())),
            await status_of(
                RaftConsensusStub(channel).request_vote(VoteRequestProto(term=9, candidate_id="default:b"))
            ),
            await status_of(OperatorServiceStub(channel).drain(DrainRequest())),
        ]
    assert statuses == [
        Status.UNAUTHENTICATED,
        Status.UNAUTHENTICATED,
        Status.PERMISSION_DENIED,
        Status.UNAUTHENTICATED,
    ]


async def test_client_invokes_with_a_token():
    peers = peers_named("a")
    async with EmbeddedNode("a", peers, invoke=who, security=secret(), authenticate=BearerAuthentication(verify)):
        async with connect(peers["a"], interceptors=[BearerToken("token-of-ann", allow_plaintext=True)]) as client:
            assert await client.ref("Account", "ann").invoke("who") == "ann"


async def test_anonymous_invocation_does_not_run_and_gets_the_remedy():
    peers, runs = peers_named("a"), []
    async with EmbeddedNode("a", peers, invoke=runs.append, security=secret()), connect(peers["a"]) as client:
        with pytest.raises(OrbitError, match="authenticate="):
            await client.ref("Account", "ann", timeout=1).invoke("who")
    assert runs == []


async def test_client_invokes_with_the_secret():
    peers = peers_named("a")
    async with EmbeddedNode("a", peers, invoke=lambda _: "7", security=secret()):
        async with connect(peers["a"], security=secret()) as client:
            assert await client.ref("Account", "ann").invoke("get") == 7


async def test_authorize_decides_on_anonymous_clients():
    peers, security = peers_named("a"), secret(authorize=lambda call: "no" if call.method == "put" else None)
    async with (
        EmbeddedNode("a", peers, invoke=lambda _: "7", security=security, anonymous=True),
        connect(peers["a"]) as client,
    ):
        assert await client.ref("Account", "ann").invoke("get") == 7
        with pytest.raises(OrbitError, match="no"):
            await client.ref("Account", "ann").invoke("put")


@pytest.mark.slow
async def test_nodes_and_clients_authenticate_by_certificate(tmp_path, site):
    def security_of(name):
        pair = site.authority.issue(name, hosts=("127.0.0.1", name))
        return ClusterSecurity(tls=site.for_mtls(pair, client_verification="optional"))

    peers = peers_named("a", "b")
    async with cluster(peers, tmp_path, security_of) as [_, node]:
        await change(node, ANN)
        assert await node.raft.wait_leader() in (NodeId("a"), NodeId("b"))
        async with connect(peers["a"], tls=site.with_certificate()) as client:
            assert await client.ref("Account", "ann").invoke("get") == 7
        async with Channel(peers["a"], tls=site.for_client()) as channel:
            info = ConnectionServiceStub(channel).get_connection_info(ConnectionInfoRequestProto())
            assert await status_of(info) is Status.UNAUTHENTICATED


@pytest.mark.parametrize("call", CLAIM_CALLS.values(), ids=CLAIM_CALLS)
@pytest.mark.parametrize("options", [{}, {"authenticate": BearerAuthentication(verify)}], ids=["closed", "token"])
async def test_claim_service_serves_only_the_peer_that_a_call_names(tmp_path, call, options):
    peers, route = peers_named("a", "b", "c"), Route(caller="default:b", callee="default:a")
    token = BearerToken("token-of-ann", allow_plaintext=True)

    async def call_as(name):
        settings = ChannelSettings(authenticate=name and secret().prover(NodeId(name)))
        async with Channel(peers["a"], settings=settings, interceptors=[token]) as channel:
            await call(ClaimServiceStub(channel), route)

    async with host("a", peers, tmp_path, {}, security=secret(), **options):
        await call_as("b")
        assert [await status_of(call_as(name)) for name in (None, "c", "x")] == [Status.PERMISSION_DENIED] * 3


@pytest.mark.parametrize("options", [{}, {"authorize": lambda *_: True}], ids=["secret", "authorize"])
async def test_own_service_is_refused_if_nothing_would_authenticate_its_clients(tmp_path, options):
    peers = peers_named("a")
    node = EmbeddedNode("a", peers, security=secret(**options), anonymous=bool(options))
    with pytest.raises(ConfigurationError, match="public=True"):
        node.server.add_service(Channelz(ChannelzRegistry()))
    node.server.add_service(Channelz(ChannelzRegistry()), public=True)
    async with node, Channel(peers["a"]) as channel:
        assert (await ChannelzStub(channel).get_servers(GetServersRequest())).end


@pytest.mark.parametrize("public", [False, True])
async def test_only_a_public_service_skips_authenticate(public):
    peers = peers_named("a")
    node = EmbeddedNode("a", peers, security=secret(), authenticate=BearerAuthentication(verify))
    node.server.add_service(Channelz(ChannelzRegistry()), public=public)
    async with node, Channel(peers["a"]) as channel:
        call = ChannelzStub(channel).get_servers(GetServersRequest())
        assert (await call).end if public else await status_of(call) is Status.UNAUTHENTICATED
