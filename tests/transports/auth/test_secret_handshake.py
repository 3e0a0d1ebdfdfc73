"""The handshake that proves the cluster secret on each connection."""

from itertools import pairwise

import pytest

from orbit_net._transports.common.auth.membership_service import MembershipService
from orbit_net.client import ChannelSettings, ConnectionPool
from orbit_net.errors import NetworkError, RpcError
from orbit_net.health import HealthRegistry, OrbitHealthService
from orbit_net.model import NodeId
from orbit_net.proto.orbit.shared import HealthCheckRequest, ProofProto
from orbit_net.proto.orbit.shared.services import HealthServiceStub, MembershipServiceBase, MembershipServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]

OLD, NEW = "a secret of the cluster", "the one that comes after it"
N1 = NodeId("n1", "prod")


def secured(*secrets, **options):
    """Return the security of a node that knows these secrets."""
    return ClusterSecurity(secret=ClusterSecret(*secrets), **options)


class Visitors:
    """A server with a health service, and who its clients have proved to be."""

    def __init__(self, *services):
        self.identities = []
        self._services = [OrbitHealthService(HealthRegistry()), *services]

    async def _note(self, call, proceed):
        self.identities.append(call.peer.identity)
        await proceed(call)

    def channel(self, client=None):
        """Return a channel of the node ``N1`` with the security ``client``."""
        settings = ChannelSettings(connect_timeout=HANG)
        settings = settings if client is None else client.introduced(N1, settings)
        return ChannelFor(self._services, settings=settings, server_interceptors=[self._note])


async def check(channel):
    """Make a call."""
    await HealthServiceStub(channel).check(HealthCheckRequest(), timeout=HANG)


async def refusal(channel):
    """Return why no call can be made."""
    with pytest.raises(NetworkError) as caught:
        await check(channel)
    return str(caught.value)


@pytest.mark.parametrize(("ours", "theirs"), [([OLD], [OLD]), ([NEW, OLD], [OLD, NEW]), ([OLD], [NEW, OLD.encode()])])
async def test_cluster_secret_authenticates_a_node_once_per_connection(ours, theirs):
    visitors = Visitors(secured(*theirs).service)
    async with visitors.channel(secured(*ours)) as channel:
        for _ in range(3):
            await check(channel)
    assert visitors.identities == [None, N1, N1, N1]


async def test_pooled_connections_authenticate_with_the_cluster_secret():
    security, visitors = secured(OLD), Visitors(secured(OLD).service)
    async with visitors.channel() as channel:
        connector = channel.subchannel._connector
        async with ConnectionPool(connector=lambda _: connector(), authenticate=security.prover(N1)) as pool:
            await check(await pool.get_connection("there:1"))
    assert visitors.identities == [None, N1]
    assert ClusterSecurity().prover(N1) is None


async def test_client_with_the_wrong_cluster_secret_cannot_connect():
    visitors = Visitors(secured(NEW).service)
    async with visitors.channel(secured(OLD)) as channel:
        text = await refusal(channel)
    assert "rejected this node: invalid proof" in text
    assert visitors.identities == [None]


async def test_client_without_the_secret_handshake_is_served_anonymously():
    visitors = Visitors(secured(OLD).service)
    async with visitors.channel() as channel:
        await check(channel)
    assert visitors.identities == [None]


async def test_client_rejects_a_server_that_does_not_know_the_cluster_secret():
    class Impostor(MembershipServiceBase):
        async def prove(self, stream):
            await stream.send_message(ProofProto(nonce=bytes(32)))
            proof = await stream.recv_message()
            await stream.send_message(ProofProto(code=proof.code))

    async with Visitors(Impostor()).channel(secured(OLD)) as channel:
        assert "does not know the secret of the cluster" in await refusal(channel)


async def test_server_without_the_cluster_secret_handshake_is_rejected_unless_networks_are_trusted():
    async with Visitors().channel(secured(OLD)) as channel:
        assert "needs security.service among its services" in await refusal(channel)
    async with Visitors().channel(secured(OLD, trusted=["10.0.0.0/8"])) as channel:
        await check(channel)


@pytest.mark.parametrize("other", ["server", "older", "short", "node", "code", "nothing"])
async def test_replayed_or_tampered_secret_proof_is_denied(other):
    secret = ClusterSecret(OLD)
    async with ChannelFor([MembershipService(secret)]) as channel:
        with pytest.raises(RpcError, match="invalid proof") as caught:
            async with MembershipServiceStub(channel).prove(timeout=HANG) as stream:
                asked, own, node = (await stream.recv_message()).nonce, bytes(range(32)), str(N1)
                if other == "older":
                    asked = bytes(32)
                if other == "short":
                    own = b""
                code = secret.prove(asked, own, node)
                code = secret.answer(code, asked, own, node) if other == "server" else code
                node = "prod:n2" if other == "node" else node
                code = code[:-1] if other == "code" else code
                if other != "nothing":
                    await stream.send_message(ProofProto(nonce=own, node=node, code=code))
                await stream.end()
                await stream.recv_message()
    assert caught.value.status is Status.PERMISSION_DENIED


@pytest.mark.slow(all_loops=True)
async def test_repeated_failed_secret_handshakes_are_logged_once(caplog):
    visitors = Visitors(secured(NEW).service)
    for _ in range(5):
        async with visitors.channel(secured(OLD)) as channel:
            await refusal(channel)
    lines = [record.getMessage() for record in caplog.records if record.name == "orbit_net.security"]
    assert ["secret handshake" in line for line in lines] == [True]


@pytest.mark.slow(all_loops=True)
async def test_nodes_one_step_apart_in_a_secret_rotation_can_connect():
    steps = [(OLD,), (OLD, NEW), (NEW, OLD), (NEW,)]
    for behind, ahead in pairwise(steps):
        for ours, theirs in ((behind, ahead), (ahead, behind)):
            visitors = Visitors(secured(*theirs).service)
            client = secured(*ours)
            async with visitors.channel(client) as channel:
                await check(channel)
            assert visitors.identities[-1] == N1


@pytest.mark.parametrize(("size", "status"), [(1_025, Status.PERMISSION_DENIED), (10_000, Status.RESOURCE_EXHAUSTED)])
async def test_proof_is_read_only_if_it_is_no_larger_than_the_longest_name_of_a_node(size, status):
    async with ChannelFor([secured(OLD).service], settings=ChannelSettings(compression="gzip")) as channel:
        with pytest.raises(RpcError) as caught:
            async with MembershipServiceStub(channel).prove() as stream:
                await stream.send_message(ProofProto(nonce=bytes(32), node="🙂" * size, code=bytes(32)))
                await stream.recv_message()
                await stream.recv_message()
    assert caught.value.status is status
