"""Validation and behaviour of the model's value types."""

import copy
import pickle
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.common.model.key import key_from_text
from orbit_net.errors import ConfigurationError
from orbit_net.model import (
    AddressableLease,
    AddressableReference,
    Int32Key,
    Int64Key,
    Invocation,
    Message,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    NodeLease,
    NoKey,
    RoutedUnicast,
    StringKey,
    key_of,
)
from orbit_net.net import parse_target
from orbit_net.transactions import TransactionId

NODE = NodeId("n1")
NOW = datetime(2026, 1, 1, tzinfo=UTC)
REFERENCE = AddressableReference("Account", StringKey("1"))


@pytest.mark.parametrize(
    "make",
    [
        lambda: Int32Key(1 << 31),
        lambda: Int32Key(True),
        lambda: Int64Key(-(1 << 63) - 1),
        lambda: StringKey(5),
        lambda: key_of(1.5),
        lambda: key_of(True),
        lambda: AddressableReference("", NoKey()),
        lambda: AddressableReference("A", "bare"),
        lambda: Invocation(REFERENCE, ""),
        lambda: Message(1 << 63, Invocation(REFERENCE, "m")),
        lambda: Message(1, Invocation(REFERENCE, "m"), attempts=-1),
        lambda: RoutedUnicast(()),
        lambda: NodeCapabilities(("A", "")),
        lambda: NodeCapabilities(max_addressables=-1),
        lambda: NodeInfo(NODE, "", 1),
        lambda: NodeInfo(NODE, "h", 0),
        lambda: NodeInfo(NODE, "h", 1, lease=NodeLease(NodeId("n2"), NOW, NOW)),
        lambda: NodeLease(NODE, NOW.replace(tzinfo=None), NOW),
        lambda: NodeLease(NODE, NOW, NOW + timedelta(seconds=1)),
        lambda: AddressableLease(REFERENCE, NODE, NOW, NOW + timedelta(seconds=1)),
    ],
)
def test_model_constructors_reject_empty_or_out_of_range_values(make):
    with pytest.raises(ConfigurationError):
        make()


def test_lease_is_due_at_renew_at_and_expired_at_expires_at():
    for lease in (
        NodeLease(NODE, NOW + timedelta(seconds=10), NOW, "secret"),
        AddressableLease(REFERENCE, NODE, NOW + timedelta(seconds=10), NOW),
    ):
        assert not lease.should_renew(NOW - timedelta(seconds=1))
        assert lease.should_renew(NOW)
        assert not lease.is_expired(NOW + timedelta(seconds=9))
        assert lease.is_expired(NOW + timedelta(seconds=10))
        assert "secret" not in repr(lease)


def test_str_int_and_none_map_to_distinct_actor_key_types():
    assert (key_of("a"), key_of(5), key_of(None)) == (StringKey("a"), Int64Key(5), NoKey())
    assert key_of(Int32Key(5)) == Int32Key(5) != Int64Key(5)
    assert str(Int64Key(42)) == str(StringKey("42")) == "42"


def test_actor_key_parsed_from_text_is_a_string_key_except_for_the_keyless_marker():
    assert key_from_text("no-key") == NoKey() == key_from_text(str(NoKey()))
    assert key_from_text(str(Int64Key(42))) == StringKey("42")


def test_node_info_target_joins_host_and_port_and_brackets_ipv6():
    assert NodeInfo(NODE, "node1", 50_051).target == "node1:50051"
    assert NodeInfo(NODE, "::1", 1).target == "[::1]:1"
    assert NodeInfo(NODE, "http://node1", 1).target == "http://node1:1"


@pytest.mark.parametrize(
    ("url", "target"),
    [
        ("h:50051", "h:50051"),
        ("http://h:50051", "http://h:50051"),
        ("http://h/", "http://h:50051"),
        ("HTTPS://h:50051/", "HTTPS://h:50051"),
        ("https://h", "https://h:50051"),
        ("[::1]", "[::1]:50051"),
        ("[::1]:50051", "[::1]:50051"),
        ("::1:80", "[::1:80]:50051"),
        ("fe80::1%eth0", "[fe80::1%eth0]:50051"),
        ("http://::1", "http://[::1]:50051"),
        ("http://[::1]:50051/", "http://[::1]:50051"),
        ("dns:h", "dns:h:50051"),
        ("dns:///h:50051", "dns:///h:50051"),
        ("ipv4:10.0.0.1:50051", "ipv4:10.0.0.1:50051"),
        ("ipv6:[::1]", "ipv6:[::1]:50051"),
    ],
)
def test_node_info_target_has_the_port_once(url, target):
    assert NodeInfo(NODE, url, 50_051).target == target
    assert parse_target(target).port == 50_051


@pytest.mark.parametrize("url", ["unix-abstract:12", "unix:7", "unix:/run/nodes/"])
def test_node_info_target_keeps_the_whole_name_of_a_unix_socket(url):
    assert NodeInfo(NODE, url, 7).target == f"{url}:7"


@pytest.mark.parametrize("url", ["h:80", "http://h:80/", "[::1]:80", "https://[::1]:80"])
def test_node_info_with_two_different_ports_has_no_target(url):
    info = NodeInfo(NODE, url, 50_051)  # a program that only reads its fields may keep it
    with pytest.raises(ConfigurationError, match=r"port 50051.*port 80"):
        _ = info.target


def test_node_capabilities_deduplicate_types_and_copy_tags():
    tags = {"zone": "a"}
    first, second = NodeCapabilities(("A", "B", "A"), tags=tags), NodeCapabilities(("A", "B"), tags={"zone": "a"})
    tags["zone"] = "b"
    assert first == second
    assert hash(first) == hash(second)


@pytest.mark.parametrize("name", [REFERENCE, NODE, TransactionId.generate(NODE)], ids=lambda name: type(name).__name__)
def test_cached_hash_of_an_identifier_is_not_copied_or_pickled(name):
    """String hashes differ between processes."""
    found = {name: "found"}
    for twin in (copy.copy(name), copy.deepcopy(name), pickle.loads(pickle.dumps(name)), replace(name)):
        assert not hasattr(twin, "_hash")
        assert found[twin] == "found"


@pytest.mark.parametrize("text", ["space:n1", "(space:n1)", "((space:n1))", "(space:n1", "(space:(n1))"])
def test_node_id_parses_with_or_without_orbit_rs_parentheses(text):
    assert NodeId.parse(text) == NodeId("n1", "space")
    assert str(NodeId.parse(text)) == "space:n1"


@pytest.mark.parametrize("text", ["n1", "(n1)"])
def test_node_id_without_a_colon_gets_the_default_namespace(text):
    assert NodeId.parse(text) == NodeId("n1", "default")


def test_node_id_is_split_at_the_first_colon():
    assert NodeId.parse("space:a:b") == NodeId("a:b", "space")


@pytest.mark.parametrize("text", ["", "()", "space:", "(space:)", "a(b"])
def test_node_id_with_an_empty_key_or_inner_parenthesis_is_rejected(text):
    with pytest.raises(ConfigurationError, match=r"key|parenthes"):
        NodeId.parse(text)


def test_node_namespace_with_a_colon_is_rejected():
    """Its text would be read as another id."""
    with pytest.raises(ConfigurationError, match="colon"):
        NodeId("a", "b:c")


def test_generated_node_ids_are_unique_but_reproducible_from_a_seed():
    assert NodeId.generate() != NodeId.generate()
    assert NodeId.generate("space", random=Random(1)) == NodeId.generate("space", random=Random(1))


PLAIN = st.text(st.characters(exclude_characters="():"))


@pytest.mark.slow
@given(PLAIN.filter(bool), PLAIN)
def test_any_node_id_round_trips_through_its_string_form(key, namespace):
    node_id = NodeId(key, namespace)
    assert NodeId.parse(str(node_id)) == node_id
    assert NodeId.parse(f"({node_id})") == node_id


@pytest.mark.parametrize("port", ["50051", None])
def test_node_info_names_a_port_that_is_no_number(port):
    with pytest.raises(ConfigurationError, match=f"the port of the node default:a is {port!r}") as raised:
        NodeInfo(NodeId("a"), "127.0.0.1", port)
    assert isinstance(raised.value, TypeError)
