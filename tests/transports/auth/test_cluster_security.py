"""ClusterSecurity and MemberGate: node authentication, membership and authorization."""

import re

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._rpc.transport.sockets.certificate import Certificate
from orbit_net._transports.common.auth.member_gate import operator_requirement
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.net import Peer, TlsConfig
from orbit_net.security import ClusterSecret, ClusterSecurity, MemberGate, node_uri
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.echo import Echo
from support.machine import needs_ipv6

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
def test_certificate_identifies_a_node_by_uri_or_dns_san_but_not_common_name(names, nodes):
    security = ClusterSecurity()
    assert [node for node in (N1, N2) if security.proves(holder(*names), node)] == nodes


def test_node_uri_percent_encodes_namespace_and_key():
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
def test_only_addresses_in_trusted_networks_pass_as_nodes_without_proof(address, trusted):
    security = ClusterSecurity(trusted=["10.1.0.0/16", "fe80::/10"])
    assert security.proves(Peer(address), N1) is trusted


def test_peer_identity_comes_from_the_custom_hook_then_the_handshake_then_the_certificate():
    proved = Peer(HERE, holder(("DNS", "n1")).certificate, N2)
    assert ClusterSecurity().proves(proved, N2)
    assert not ClusterSecurity().proves(proved, N1)
    assert ClusterSecurity(identify=lambda peer: N1).proves(proved, N1)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("security", "node", "reason"),
    [
        (None, N1, None),
        (None, N2, "prod:n2 is not a member"),
        (None, NodeId("me"), "this node, default:me"),
        (ClusterSecurity(), N1, None),
        (ClusterSecurity(), N2, "not authenticated as prod:n2"),
        (ClusterSecurity(trusted=["10.0.0.0/8"]), NodeId("me"), "this node, default:me"),
        (ClusterSecurity(trusted=["10.0.0.0/8"]), N2, "prod:n2 is not a member"),
        (ClusterSecurity(trusted=["10.0.0.0/8"], allow=lambda node: node == N2), N2, None),
        (ClusterSecurity(allow=lambda node: False), N1, "default:n1 is not a member"),
    ],
)
async def test_peer_access_check_admits_only_authenticated_members_other_than_itself(security, node, reason):
    gate = MemberGate(NodeId("me"), {N1}.__contains__, security)
    objection = gate.objection(holder(("DNS", "n1")), node)
    assert objection is None if reason is None else reason in objection
    assert gate.refused == (reason is not None)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("peer", "credentials"),
    [
        (holder(("URI", "orbit://default/x"), ("DNS", "n1")), "names 'orbit://default/x'"),
        (holder(("DNS", "n1.example"), ("DNS", "localhost")), "names 'n1.example, localhost'"),
        (holder(), "names no node"),
        (Peer(HERE, identity=N2), "the secret as 'prod:n2'"),
    ],
)
async def test_rejection_says_what_the_peer_has_authenticated_as(peer, credentials):
    security = ClusterSecurity(trust_loopback=False)
    assert MemberGate(NodeId("me"), {N1}.__contains__, security).objection(peer, N1).endswith(credentials)
    assert operator_requirement(security, peer).endswith(credentials)


@pytest.mark.release
@pytest.mark.anyio
async def test_rejections_are_logged_once_per_minute_and_host(caplog):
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
    assert [re.search(r"(\d+) requests.*prod:n2", line)[1] for line in lines] == ["1", "60"]


@pytest.mark.anyio
async def test_call_claiming_a_non_member_name_gets_permission_denied():
    class Call:
        peer = Peer(HERE)

    gate = MemberGate(NodeId("me"), {N1}.__contains__)
    gate.check(Call(), N1)
    with pytest.raises(GRPCError, match="prod:n2 is not a member") as caught:
        gate.check(Call(), N2)
    assert caught.value.status is Status.PERMISSION_DENIED
    assert gate.refused == 1


@pytest.mark.anyio
async def test_peer_access_check_counts_and_logs_rejections_with_a_custom_reason(caplog):
    gate = MemberGate(None, {N1}.__contains__)
    assert gate.objection(Peer(HERE), N1) is None
    error = gate.refusal(Peer(HERE), "it is Sunday")
    assert (error.status, error.message, gate.refused) == (Status.PERMISSION_DENIED, "it is Sunday", 1)
    assert re.search(r"10\.1\.2\.3:4711.*it is Sunday", caplog.text)


@pytest.mark.anyio
async def test_peer_access_check_applies_the_authorize_hook_and_allows_all_without_one():
    security = ClusterSecurity(authorize=lambda what: None if what == "fine" else "not at night")
    gate = MemberGate(N1, lambda node: True, security)
    assert gate.authorize("fine", Peer(HERE)) is None
    assert gate.authorize("other", Peer(HERE)) == "not at night"
    assert gate.refused == 1
    assert MemberGate(N1, lambda node: True).authorize("other", Peer(HERE)) is None


@pytest.mark.anyio
async def test_raising_authorize_hook_denies_without_leaking_its_message(caplog):
    def authorize(what):
        raise ValueError("secret")

    gate = MemberGate(N1, lambda node: True, ClusterSecurity(authorize=authorize))
    assert gate.authorizes
    assert gate.authorize("anything", Peer(HERE)) == "authorize failed with ValueError"
    assert "secret" in caplog.text
    assert not MemberGate(N1, lambda node: True, ClusterSecurity()).authorizes


def test_custom_membership_callback_overrides_the_node_directory():
    me = NodeId("me")
    for security in (None, ClusterSecurity()):
        gate = MemberGate(me, {N1}.__contains__, security)
        assert [gate.includes(node) for node in (me, N1, N2)] == [True, True, False]
    gate = MemberGate(me, {N1}.__contains__, ClusterSecurity(allow={N2}.__contains__))
    assert [gate.includes(node) for node in (me, N1, N2)] == [True, False, True]


def test_server_certificate_must_name_the_node_only_if_tls_is_the_only_authentication():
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
def test_invalid_cluster_security_options_are_rejected(options, text):
    with pytest.raises(ConfigurationError, match=re.escape(text)):
        ClusterSecurity(**options)


@pytest.mark.parametrize("secrets", [(), ("short",), ("0123456789abcdef", "short"), (17,), (b"",)])
def test_invalid_cluster_secret_is_rejected_without_being_shown(secrets):
    with pytest.raises(ConfigurationError) as caught:
        ClusterSecret(*secrets)
    assert not any(str(secret) in str(caught.value) for secret in secrets if len(str(secret)) > 3)


def test_cluster_security_repr_hides_the_secrets():
    secret = ClusterSecret("0123456789abcdef", "fedcba9876543210")
    text = repr(ClusterSecurity(secret=secret, tls=TlsConfig()))
    assert "<ClusterSecret, 2 accepted>" in text
    assert "0123" not in text


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("address", "warned"),
    [("127.0.0.1:0", False), pytest.param("[::1]:0", False, marks=needs_ipv6), ("0.0.0.0:0", True)],
)
async def test_server_warns_of_unauthenticated_services_only_on_non_loopback_addresses(address, warned, caplog):
    service = Echo()
    service.exposed = "they may say it back"
    async with Server([service]) as server:
        [target] = await server.listen(address)
    texts = [record.getMessage() for record in caplog.records]
    assert [target in text and service.exposed in text for text in texts] == [True] * warned
