"""An embedded cluster that grows from one node: the founder's address, late learners, and ``orbit-net backup``."""

import pickle
from base64 import b64decode
from contextlib import asynccontextmanager
from dataclasses import fields, replace

import anyio
import pytest

from orbit_net import raft
from orbit_net._transports.raft.core.membership import hints_of
from orbit_net._transports.raft.storage.encoding import decode_membership, encode_membership
from orbit_net.cli import main
from orbit_net.errors import OutcomeUnknown
from orbit_net.model import NodeId
from orbit_net.server import Server

pytestmark = pytest.mark.anyio

A, B = NodeId("a"), NodeId("b")
CONFIG = raft.RaftConfig(forward=True, snapshot_threshold=4, proposal_timeout=15)


@asynccontextmanager
async def served(node_id, members, storage=None):
    storage = storage or raft.MemoryStorage()
    async with (
        raft.RaftConsensus(node_id, members, CONFIG, state_machine=raft.KeyValueStore(), storage=storage) as node,
        Server([raft.RaftService(node)]) as server,
    ):
        [address] = await server.listen("127.0.0.1:0")
        yield node, address


async def found(node, address):
    await node.start(raft.GrpcRaftTransport(A, {A: address}))
    await node.wait_leader()


@pytest.mark.slow
@pytest.mark.parametrize("commands", [1, 30], ids=["log", "snapshot"])
async def test_new_node_learns_and_stores_the_founders_address(commands, tmp_path):
    async with served(A, [A]) as (a, at_a), served(B, [], raft.DurableStorage(tmp_path)) as (b, at_b):
        await found(a, at_a)
        await b.start(raft.GrpcRaftTransport(B, {}))
        await a.add_node(B, at_b)
        for number in range(commands):
            await b.propose(raft.UserCommand({"Put": {"key": "k", "value": number}}))
        assert b.status().membership.addresses == ((str(B), at_b),)
    async with served(B, [], raft.DurableStorage(tmp_path)) as (b, _):
        transport = raft.GrpcRaftTransport(B, {})
        await b.start(transport)
        assert transport.reaches(A)


async def test_own_storage_can_rebuild_a_membership_from_its_fields():
    def rebuilt(membership):
        return raft.Membership(*[getattr(membership, field.name) for field in fields(membership) if field.init])

    class OwnStorage(raft.MemoryStorage):
        def persist(self, hard_state, snapshot, entries):
            copies = [replace(each, membership=each.membership and rebuilt(each.membership)) for each in entries]
            super().persist(hard_state, snapshot, copies)

    async with served(A, [A], OwnStorage()) as (a, at_a), served(B, [], OwnStorage()) as (b, at_b):
        await found(a, at_a)
        transport = raft.GrpcRaftTransport(B, {})
        await b.start(transport)
        await a.add_node(B, at_b)
        assert b.storage.load().entries[-1].membership == a.status().membership
        assert transport.reaches(A)


def test_hints_last_through_joint_consensus():
    target = decode_membership(b'{"voters":["n:a","n:b","n:c"],"hints":{"n:a":"a.example:7401"}}')
    joint = raft.Membership.of(["n:a"]).towards(target)
    assert hints_of(joint.leave_joint()) == (("n:a", "a.example:7401"),)


async def test_own_address_for_the_founder_is_kept():
    async with served(A, [A]) as (a, at_a), served(B, []) as (b, at_b):
        await found(a, at_b)  # an address that is wrong for b
        await b.start(raft.GrpcRaftTransport(B, {A: at_a}))
        await a.add_node(B, at_b)
        assert (await b.propose(raft.UserCommand({"Delete": {"key": "k"}}))).index <= a.status().commit


async def test_wildcard_address_is_not_passed_on():
    async with served(A, [A]) as (a, at_a), served(B, []) as (b, at_b):
        await found(a, at_a.replace("127.0.0.1", "0.0.0.0"))
        transport = raft.GrpcRaftTransport(B, {})
        await b.start(transport)
        await a.add_node(B, at_b)
        assert not transport.reaches(A)


@pytest.mark.slow
async def test_timeout_names_the_learner_and_a_second_call_promotes_it():
    async with served(A, [A]) as (a, at_a), served(B, []) as (b, at_b):
        await found(a, at_a)
        with pytest.raises(OutcomeUnknown, match=r"stays a learner.*add_node\(\) again"):
            await a.add_node(B, at_b, timeout=0.5)
        assert a.status().membership.learners == {str(B)}
        await b.start(raft.GrpcRaftTransport(B, {}))
        await a.add_node(B, at_b)
        assert a.get_cluster_nodes() == [A, B]


@pytest.mark.slow
async def test_backup_command_names_the_procedure_for_an_embedded_node(tmp_path, capsys):
    async with served(A, [A]) as (a, at_a):
        await found(a, at_a)
        assert await anyio.to_thread.run_sync(main, ["backup", "--plaintext", at_a, str(tmp_path / "backup")])
    assert "Running Raft" in capsys.readouterr().err


def test_membership_that_0_8_0_pickled_still_works():
    data = b64decode(
        "gASVSQAAAAAAAACMDm9yYml0X25ldC5yYWZ0lIwKTWVtYmVyc2hpcJSTlCmBlF2UKCiMCWRlZmF1bHQ6YZSRlCiRlCiRlCiRlClL"
        "AChoBZGUZWIu"
    )
    assert replace(pickle.loads(data), cluster=1).leave_joint() == raft.Membership.of([str(A)])


def test_stored_membership_with_hints_opens_whole():
    stored = decode_membership(b'{"voters":["default:a"],"hints":{"default:a":"a.example:7401"}}')
    assert stored.voters == {str(A)}
    assert hints_of(decode_membership(encode_membership(stored))) == ((str(A), "a.example:7401"),)
