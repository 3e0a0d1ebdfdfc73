"""Who may speak for a node."""

import re

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._rpc.transport.certificate import Certificate
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.net import Peer, TlsConfig
from orbit_net.security import ClusterSecret, ClusterSecurity, MemberGate, node_uri
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.echo import Echo

pytestmark = pytest.mark.once

N1, N2 = NodeId("n1"), NodeId("n2", "prod")
HERE = ("10.1.2.3", 4711)


def holder(*names, address=HERE):
    """Return the other end of a connection, with a certificate of these alternative names."""
    details = {"subject": ((("commonName", "n1"),),), "subjectAltName": names}
    return Peer(address, Certificate(b"", details))


@pytest.mark.parametrize(
    ("names", "nodes"),
    [
        ([("URI", "orbit://default/n1")], [N1]),
        ([("URI", "orbit://prod/n2"), ("DNS", "n1")], [N2]),
        ([("URI", "orbit://default/n1"), ("URI", "orbit://prod/n2")], [N1, N2]),
        ([("DNS", "n1"), ("DNS", "localhost")], [N1]),
        ([("URI", "https://shop.example"), ("DNS", "n2")], [N2]),
        ([("DNS", "*"), ("DNS", "N1"), ("DNS", "n1.example"), ("IP Address", "n1"), ("email", "n1")], []),
        ([("URI", "orbit://default/n10"), ("URI", "orbit://default/n1/")], []),
        ([], []),
    ],
)
def test_a_certificate_stands_for_what_it_names(names, nodes):
    """By URI, or without one by host name; the common name, which is n1 here, says nothing."""
    security = ClusterSecurity()
    assert [node for node in (N1, N2) if security.proves(holder(*names), node)] == nodes


def test_the_uri_of_a_node():
    """What would end a part is written otherwise."""
    assert node_uri(N1) == "orbit://default/n1"
    assert node_uri(NodeId("a/b:c", "d e")) == "orbit://d%20e/a%2Fb%3Ac"


@pytest.mark.parametrize(
    ("address", "trusted"),
    [
        (("10.1.2.3", 1), True),
        (("::ffff:10.1.2.3", 1), True),
        (("10.2.2.3", 1), False),
        (("fe80::1%eth0", 1), True),
        (("::1", 1), False),
        ("/run/socket", False),
        (None, False),
    ],
)
def test_hosts_that_are_trusted(address, trusted):
    """For nodes of Orbit-RS, which can prove nothing."""
    security = ClusterSecurity(trusted=["10.1.0.0/16", "fe80::/10"])
    assert security.proves(Peer(address), N1) is trusted


def test_what_is_proved_counts_alone():
    """One that has proved to be a node is no other, whatever its certificate says; and a function may say it all."""
    proved = Peer(HERE, holder(("DNS", "n1")).certificate, N2)
    assert ClusterSecurity().proves(proved, N2)
    assert not ClusterSecurity().proves(proved, N1)
    assert ClusterSecurity(identify=lambda peer: N1).proves(proved, N1)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("security", "node", "reason"),
    [
        (None, N1, None),
        (None, N2, "prod:n2 is not a member of this cluster"),
        (None, NodeId("me"), "the peer claims to be this node, default:me"),
        (ClusterSecurity(), N1, None),
        (ClusterSecurity(), N2, "the peer is not authenticated as prod:n2"),
        (ClusterSecurity(trusted=["10.0.0.0/8"]), NodeId("me"), "the peer claims to be this node, default:me"),
        (ClusterSecurity(trusted=["10.0.0.0/8"]), N2, "prod:n2 is not a member of this cluster"),
        (ClusterSecurity(trusted=["10.0.0.0/8"], allow=lambda node: node == N2), N2, None),
        (ClusterSecurity(allow=lambda node: False), N1, "default:n1 is not a member of this cluster"),
    ],
)
async def test_the_gate(security, node, reason):
    """It is certain who speaks, and that one belongs to the cluster; nobody speaks for the node itself."""
    gate = MemberGate(NodeId("me"), {N1}.__contains__, security)
    assert gate.objection(holder(("DNS", "n1")), node) == reason
    assert gate.refused == (reason is not None)


@pytest.mark.slow
@pytest.mark.anyio
async def test_refusals_are_logged_once_a_minute_and_host(caplog):
    """All are counted, and the log is no way to fill a disk."""
    gate = MemberGate(N1, lambda node: False)
    async with virtual_time():
        for _ in range(90):
            gate.objection(Peer(HERE), N2)
            gate.objection(Peer(("10.1.2.4", 1)), N2)
            await anyio.sleep(1)
        for number in range(5_000):
            gate.objection(Peer((f"10.2.{number >> 8}.{number & 255}", 1)), N2)
    assert gate.refused == 5_180
    assert len(gate._refusals._hosts) == 1_024
    lines = [record.getMessage() for record in caplog.records if "10.1.2.3" in record.getMessage()]
    assert lines == [
        "rejected 1 requests from 10.1.2.3:4711; the latest reason: prod:n2 is not a member of this cluster",
        "rejected 60 requests from 10.1.2.3:4711; the latest reason: prod:n2 is not a member of this cluster",
    ]


@pytest.mark.anyio
async def test_a_call_that_speaks_for_another_is_refused():
    """With PERMISSION_DENIED, and the reason."""

    class Call:
        peer = Peer(HERE)

    gate = MemberGate(NodeId("me"), {N1}.__contains__)
    gate.check(Call(), N1)
    with pytest.raises(GRPCError, match="prod:n2 is not a member of this cluster") as caught:
        gate.check(Call(), N2)
    assert caught.value.status is Status.PERMISSION_DENIED
    assert gate.refused == 1


@pytest.mark.anyio
async def test_what_a_layer_refuses_for_reasons_of_its_own(caplog):
    """It is counted and logged as everything is; and a node may speak to itself where that is how it works."""
    gate = MemberGate(None, {N1}.__contains__)
    assert gate.objection(Peer(HERE), N1) is None
    error = gate.refusal(Peer(HERE), "it is Sunday")
    assert (error.status, error.message, gate.refused) == (Status.PERMISSION_DENIED, "it is Sunday", 1)
    assert "rejected 1 requests from 10.1.2.3:4711; the latest reason: it is Sunday" in caplog.text


@pytest.mark.anyio
async def test_what_may_be_asked():
    """The user's function says it, and is asked whoever it is that asks; without one everything may be."""
    security = ClusterSecurity(authorize=lambda what: None if what == "fine" else "not at night")
    gate = MemberGate(N1, lambda node: True, security)
    assert gate.authorize("fine", Peer(HERE)) is None
    assert gate.authorize("other", Peer(HERE)) == "not at night"
    assert gate.refused == 1
    assert MemberGate(N1, lambda node: True).authorize("other", Peer(HERE)) is None


@pytest.mark.anyio
async def test_a_function_that_fails_allows_nothing(caplog):
    """It is logged, and whoever has asked hears of no more than the kind of the error."""

    def authorize(what):
        raise ValueError("secret")

    gate = MemberGate(N1, lambda node: True, ClusterSecurity(authorize=authorize))
    assert gate.authorizes
    assert gate.authorize("anything", Peer(HERE)) == "authorize failed with ValueError"
    assert "secret" in caplog.text
    assert not MemberGate(N1, lambda node: True, ClusterSecurity()).authorizes


def test_whose_names_are_taken():
    """That of the node itself, and those that the user or else the directory knows; who uses them is another matter."""
    me = NodeId("me")
    for security in (None, ClusterSecurity()):
        gate = MemberGate(me, {N1}.__contains__, security)
        assert [gate.includes(node) for node in (me, N1, N2)] == [True, True, False]
    gate = MemberGate(me, {N1}.__contains__, ClusterSecurity(allow={N2}.__contains__))
    assert [gate.includes(node) for node in (me, N1, N2)] == [True, False, True]


def test_which_server_is_taken_for_a_node():
    """By certificate it has to be that node; by the secret one of them, which it has proved before; else anybody."""
    n1, shop = holder(("DNS", "n1")), holder(("DNS", "shop"))
    tls = TlsConfig()
    assert [ClusterSecurity(tls=tls).accepts(server, N1) for server in (n1, shop)] == [True, False]
    assert ClusterSecurity(tls=tls, secret=ClusterSecret("0123456789abcdef")).accepts(shop, N1)
    assert ClusterSecurity(tls=tls, trusted=["10.1.0.0/16"]).accepts(shop, N1)
    assert ClusterSecurity().accepts(shop, N1)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"tls": "n1.crt"}, "ClusterSecurity.tls is of type str; it must be a TlsConfig, or None"),
        ({"secret": "0123456789abcdef"}, "ClusterSecurity.secret is of type str; it must be a ClusterSecret"),
        ({"allow": {N1}}, "ClusterSecurity.allow is"),
        ({"trusted": "10.1.0.0/16"}, "a list of networks, such as"),
        ({"trusted": ["10.1.2.3/16"]}, "10.1.2.3/16 has host bits set"),
        ({"trusted": [None]}, "None does not appear to be"),
    ],
)
def test_mistakes(options, text):
    """They are told where they are made."""
    with pytest.raises(ConfigurationError, match=re.escape(text)):
        ClusterSecurity(**options)


@pytest.mark.parametrize("secrets", [(), ("short",), ("0123456789abcdef", "short"), (17,), (b"",)])
def test_secrets_that_are_none(secrets):
    """They are refused without being shown."""
    with pytest.raises(ConfigurationError) as caught:
        ClusterSecret(*secrets)
    assert not any(str(secret) in str(caught.value) for secret in secrets if len(str(secret)) > 3)


def test_no_secret_is_printed():
    """Nor is it in what shows the security of a node."""
    secret = ClusterSecret("0123456789abcdef", "fedcba9876543210")
    text = repr(ClusterSecurity(secret=secret, tls=TlsConfig()))
    assert "<ClusterSecret, 2 accepted>" in text
    assert "0123" not in text


@pytest.mark.anyio
@pytest.mark.parametrize(("address", "warned"), [("127.0.0.1:0", False), ("[::1]:0", False), ("0.0.0.0:0", True)])
async def test_a_server_that_strangers_reach_says_what_is_open_to_them(address, warned, caplog):
    """Once for each address, and not for one that this machine alone can reach."""
    service = Echo()
    service.exposed = "they may say it back"
    async with Server([service]) as server:
        [target] = await server.listen(address)
    texts = [record.getMessage() for record in caplog.records]
    expected = (
        f"unauthenticated cluster services on {target}: any peer can act as a node (they may say it back). "
        "Configure ClusterSecurity"
    )
    assert texts == ([expected] if warned else [])
