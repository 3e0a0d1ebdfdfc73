"""Each mistake in the arguments of an ``EmbeddedNode`` is refused with its cause, before anything is stored."""

import traceback
from pathlib import Path

import pytest

from orbit_net.errors import ConfigurationError
from orbit_net.interceptors import BearerAuthentication, BearerToken
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, RaftConsensus, ReplicatedKeyValue
from orbit_net.security import ClusterSecurity
from orbit_net.transactions import PostgresParticipant
from support.embedded_nodes import Amount, secret
from support.imports import loaded_by

PEERS = {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
URL = "postgresql://app:s3cret@127.0.0.1/shop"
DATABASE = PostgresParticipant(print, print, custom_settings=[])  # a URL would need the extra postgres
RAFT = {"state_machine": KeyValueStore()}
BANK = {"participants": {"Account": Amount()}, "hosts": {"Account": "a"}}


async def verify(token):
    return None


MISTAKES = {
    "unlisted name": ({"name": "c"}, "one of the peers, a, b"),
    "name as an ID": ({"name": NodeId("a")}, "str"),
    "peers as a list": ({"peers": ["a", "b"]}, "a dict of names and addresses"),
    "no port": ({"peers": PEERS | {"b": "localhost"}}, r"peers\['b'\] must be host:port"),
    "port 0": ({"peers": {"a": "127.0.0.1:0"}}, "other than 0"),
    "scheme": ({"peers": PEERS | {"b": "https://localhost:2"}}, "without a scheme"),
    "wildcard": ({"peers": PEERS | {"a": "0.0.0.0:1"}}, "listen="),
    "one address twice": ({"peers": PEERS | {"b": PEERS["a"]}}, "a and b both have"),
    "voters as a number": ({"voters": 3, **RAFT}, "the names of some of the peers, a, b"),
    "unlisted voter": ({"voters": ["a", "c"], **RAFT}, "some of the peers"),
    "voter without a machine": ({"voters": ["a"]}, "pass state_machine"),
    "machine of no voter": ({"voters": ["b"], **RAFT}, "add it to voters"),
    "class as a machine": ({"state_machine": KeyValueStore}, "pass an instance"),
    "function as a participant": (BANK | {"participants": {"Account": print}}, "PostgresParticipant"),
    "no folder": ({"data": None, **RAFT}, "pass data="),
    "empty path": ({"data": ""}, "the path of a folder"),
    "memory": ({"data": ":memory:"}, "the path of a folder"),
    "database as a folder": ({"data": URL}, "as shared_log="),
    "folder and shared log": ({"shared_log": URL}, "omit data"),
    "replaced shared log": ({"data": None, "shared_log": URL, "replaces": "1f"}, "omit data and replaces"),
    "machine and shared log": ({"data": None, "shared_log": URL, **RAFT}, "a single worker"),
    "shared log as bytes": ({"data": None, "shared_log": URL.encode()}, "connection string"),
    "replaces a name": ({"replaces": "node-a", **BANK}, "the ID from the error"),
    "database without a host": ({"participants": {"Db": DATABASE}}, "no node hosts 'Db'"),
    "replicated function": ({"participants": {"Account": print}}, "a Behaviour"),
    "replicas without a folder": ({"participants": {"Account": Amount()}, "data": None}, "pass data="),
    "replica of no voter": ({"participants": {"Account": Amount()}, "voters": ["b"]}, r"a voter.*connect\(\)"),
    "replica and shared log": (
        {"participants": {"Account": Amount()}, "data": None, "shared_log": URL},
        "cannot replicate it",
    ),
    "empty hosts": ({"hosts": {"Account": []}}, "no node hosts 'Account'"),
    "unlisted host": ({"hosts": {"Account": "c"}}, "some of the peers"),
    "host without a participant": ({"hosts": {"Account": ["a", "b"]}}, "add that type to its participants"),
    "participants as a list": ({"participants": [Amount()]}, "a dict whose keys"),
    "token without security": ({"authenticate": BearerAuthentication(verify)}, "needs security="),
    "client's token": ({"authenticate": BearerToken("x"), "security": secret()}, "is for clients"),
    "security without a means": ({"security": ClusterSecurity(), **BANK}, "no means to authenticate"),
}


@pytest.mark.parametrize(("options", "text"), MISTAKES.values(), ids=MISTAKES)
def test_mistake_in_the_arguments_is_named_without_a_password(tmp_path, options, text):
    with pytest.raises(ConfigurationError, match=text) as raised:
        EmbeddedNode(**{"name": "a", "peers": PEERS, "data": tmp_path / "a", **options})
    assert "s3cret" not in "".join(traceback.format_exception(raised.value))
    assert not (tmp_path / "a").exists()


def test_part_that_was_not_asked_for_names_its_argument():
    node = EmbeddedNode("a", PEERS)
    with pytest.raises(ConfigurationError, match="state_machine="):
        _ = node.raft
    with pytest.raises(ConfigurationError, match="participants="):
        _ = node.transactions


def test_tilde_in_data_is_the_home_folder(monkeypatch, tmp_path):
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(tmp_path))
    node = EmbeddedNode("a", PEERS, data="~/a", **RAFT)
    assert Path(node.raft.storage.directory) == tmp_path / "a" / "raft"


def test_short_reference_has_a_string_key():
    assert AddressableReference.of("Account", "ann") == AddressableReference("Account", StringKey("ann"))
    with pytest.raises(ConfigurationError, match="str"):
        AddressableReference.of("Account", 42)


def test_key_value_client_needs_its_store_if_the_state_machine_is_another_kind():
    with pytest.raises(ConfigurationError, match="no KeyValueStore"):
        ReplicatedKeyValue(RaftConsensus(NodeId("a"), [NodeId("a")]))
    with pytest.raises(ConfigurationError, match=r"such as node\.raft"):
        ReplicatedKeyValue(EmbeddedNode("a", PEERS, data="unused", **RAFT))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "used"),
    [
        ("", set()),
        ("invoke=print", {"streams"}),
        ("state_machine=type('Machine', (), dict.fromkeys(['apply', 'snapshot', 'restore'], print))()", {"raft"}),
        ("participants={}", {"transactions.node", "transactions.storage"}),
    ],
)
def test_node_loads_only_the_parts_that_it_uses(arguments, used):
    modules = loaded_by(f"from orbit_net.node import EmbeddedNode; EmbeddedNode('a', {PEERS}, data='x', {arguments})")
    parts = {"streams", "raft", "transactions.node", "transactions.storage", "common.postgres"}
    assert {part for part in parts if f"orbit_net._transports.{part}" in modules} == used
    assert "orbit_net._actors" not in modules
