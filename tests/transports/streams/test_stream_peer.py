"""StreamPeer: the identity and the quota of a stream's peer."""

import gc

import pytest
from grpclib.exceptions import GRPCError

from orbit_net._transports.streams.inbound_request import Received
from orbit_net._transports.streams.memory_quota import Budget
from orbit_net._transports.streams.session import StreamPeer, host_of
from orbit_net.model import AddressableReference, Invocation, NodeId, NoKey
from orbit_net.net import Peer
from orbit_net.security import MemberGate

ME, N1, N2, SHOP = map(NodeId, ("me", "n1", "n2", "shop"))


class Call:
    """A stream from a host."""

    peer = Peer(("10.0.0.1", 4_711))
    message_size = 50


@pytest.mark.anyio
async def test_stream_caches_the_membership_check_of_its_peer():
    looked, known = [], {N1, N2}

    def knows(node_id):
        looked.append(node_id)
        return node_id in known

    speaker = StreamPeer(Call(), MemberGate(ME, knows), Budget(1_000_000), routes=True)
    assert [speaker.is_node(source) for source in (None, SHOP, SHOP, None)] == [False] * 4
    assert looked == [SHOP]
    known.add(SHOP)
    assert not speaker.is_node(SHOP)
    assert speaker._has_joined(SHOP)
    looked.clear()
    assert all(speaker.is_node(NodeId("shop")) for _ in range(3))
    assert looked == []
    assert speaker.is_node(N1)
    with pytest.raises(GRPCError, match="claims to be this node"):
        speaker.is_node(ME)


@pytest.mark.parametrize(
    ("address", "host"),
    [
        (("10.1.2.3", 1), "10.1.2.3"),
        (("::ffff:10.1.2.3", 1), "10.1.2.3"),
        (("2001:db8:1:2:3:4:5:6", 1), "2001:db8:1:2::/64"),
        (("fe80::1%eth0", 1), "fe80::/64"),
        (("::1", 1), "::/64"),
        (("somewhere", 1), "somewhere"),
        ("/run/socket", "unix:/run/socket"),
        (None, "local"),
    ],
)
def test_per_client_quotas_key_on_the_ipv4_address_or_ipv6_prefix(address, host):
    assert host_of(Peer(address)) == host


def ask(speaker, source=None, client=""):
    """Have an invocation charged, and return it."""
    received = Received(None, 1, 0)
    received.source = source
    invocation = Invocation(AddressableReference("Ledger", NoKey()), "add", "[1]")
    assert speaker.admit(received, invocation, client, 64) is None
    return received


@pytest.mark.slow
@pytest.mark.anyio
async def test_streams_of_one_client_host_share_a_memory_quota_and_nodes_have_their_own():
    budget = Budget(100_000_000)
    gate = MemberGate(ME, {N1}.__contains__)
    one, other, node = (StreamPeer(Call(), gate, budget, routes=True) for _ in range(3))
    asked = [ask(one), ask(other, SHOP, client="10.0.0.9"), ask(node, N1, client="10.0.0.1"), ask(node, N1)]
    assert [received.client for received in asked] == ["10.0.0.1"] * 3 + [None]
    assert len({id(received.allowance) for received in asked[:3]}) == 1
    assert asked[3].allowance.most > asked[0].allowance.most
    assert budget.held == sum(received.size for received in asked)
    for speaker, received in zip((one, other, node, node), asked, strict=True):
        speaker.give_back(received)
        speaker.give_back(received)
    assert budget.held == budget.clients == 0
    del one, other, node, speaker, received, asked
    gc.collect()
    assert " 0 held by 0 peers" in repr(budget)
