"""Encoding and validation of the node records in a directory."""

import logging

import anyio
import pytest

from orbit_net._orbit_node.etcd.node_record import decode_node, encode_node
from orbit_net._transports.common.directory.lookup import Lookup
from orbit_net.codec import Codec
from orbit_net.directory import EtcdNodeResolver, StaticNodeResolver
from orbit_net.errors import AddressableNotFound, ConfigurationError, DecodeError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeInfoConverter, StringKey
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.orbit.shared import NodeIdProto, NodeInfoProto, NodeLeaseProto
from orbit_net.testing import MemoryNetwork, virtual_time
from support.etcd_double import EtcdDouble
from support.settle import until

N1 = NodeInfo(NodeId("n1"), "n1.example", 50_051, NodeCapabilities(("Ledger",)))


@pytest.mark.parametrize("url", ["n1", "10.0.0.1", "::1", "http://n1", "https://n1.example"])
def test_node_record_with_a_valid_address_round_trips(url):
    info = NodeInfo(NodeId("n1"), url, 1)
    assert decode_node(encode_node(info)) == info


HOSTILE = {
    "path": NodeInfoProto(id=NodeIdProto("n1", "default"), url="unix:/run/docker.sock", port=1),
    "words": NodeInfoProto(id=NodeIdProto("n1", "default"), url="::not an address::", port=1),
    "user": NodeInfoProto(id=NodeIdProto("n1", "default"), url="http://me:secret@host", port=1),
    "port": NodeInfoProto(id=NodeIdProto("n1", "default"), url="n1", port=0),
    "large port": NodeInfoProto(id=NodeIdProto("n1", "default"), url="n1", port=65_536),
    "no id": NodeInfoProto(url="n1", port=1),
    "lines": NodeInfoProto(id=NodeIdProto("n1\n[ERROR] all is lost", "default"), url="n1", port=1),
    "lease of another": NodeInfoProto(
        id=NodeIdProto("n1", "default"), url="n1", port=1, lease=NodeLeaseProto(node_id=NodeIdProto("n2", "default"))
    ),
    "size": NodeInfoProto(id=NodeIdProto("n1", "default"), url="n1" * 40_000, port=1),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_node_record_with_an_unusable_address_fails_to_decode(name):
    with pytest.raises(DecodeError, match="NodeInfoProto"):
        decode_node(Codec().encode(HOSTILE[name], NodeInfoProto))


@pytest.mark.anyio
async def test_invalid_etcd_records_are_ignored_with_one_warning_each(caplog):
    def warnings():
        return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]

    async with virtual_time(), anyio.create_task_group() as tasks, EtcdDouble() as etcd:
        wires = MemoryNetwork(tasks)
        wires.serve("etcd:1", etcd.serve_stream)
        root, actor = "/orbit/default/nodes", AddressableReference("Ledger", StringKey("a"))
        for number, proto in enumerate(HOSTILE.values()):
            etcd.store.put(PutRequest(key=f"{root}/h{number}".encode(), value=Codec().encode(proto, NodeInfoProto)))
        stolen = Codec().encode(NodeInfoConverter.to_proto(N1), NodeInfoProto)
        etcd.store.put(PutRequest(key=f"{root}/n9".encode(), value=stolen))
        async with EtcdNodeResolver(["etcd:1"], node=N1, connector=wires.connect) as resolver:
            assert [node.id for node in resolver.nodes] == [N1.id]
            assert len(warnings()) == len(HOSTILE) + 1
            assert all("ignoring etcd key" in text and "\n" not in text for text in warnings())
            await resolver._sync()
            assert len(warnings()) == len(HOSTILE) + 1
            assert await resolver.resolve_addressable(actor) == N1.id
            assert [resolver.knows(NodeId(name)) for name in ("n1", "h0")] == [True, False]
            # Somebody has written over an actor's owner: that actor is lost, and no other.
            caplog.clear()
            etcd.store.put(PutRequest(key=resolver._keys.actor(actor), value=b"\xff"))
            await until(lambda: resolver.cached_owner(actor) is None)
            for _ in range(2):
                with pytest.raises(AddressableNotFound, match="owner of Ledger/a"):
                    await resolver.resolve_addressable(actor)
            assert len(warnings()) == 1
            assert await resolver.resolve_addressable(AddressableReference("Ledger", StringKey("b"))) == N1.id
        await wires.close()


def test_registering_a_node_with_a_unix_address_is_rejected():
    with pytest.raises(ConfigurationError, match="default:n1 cannot be registered"):
        EtcdNodeResolver(["etcd:1"], node=NodeInfo(NodeId("n1"), "unix:/run/n1", 1))


@pytest.mark.anyio
async def test_directory_without_a_membership_check_admits_all_nodes_and_a_failing_check_admits_none():
    known, unknown = N1.id, NodeId("n2")
    assert [Lookup(StaticNodeResolver([N1])).knows(node) for node in (known, unknown)] == [True, False]
    assert Lookup(object()).knows(unknown)

    class Broken:
        def knows(self, node_id):
            raise ValueError

    assert not Lookup(Broken()).knows(known)
