"""A program cannot tell that a public module loads its names on first use. Each runs in a process of its own."""

import pytest

from support.programs import output_of

pytestmark = [pytest.mark.once, pytest.mark.slow]


def test_pydantic_finds_the_types_of_a_values_fields():
    program = """
from pydantic import TypeAdapter
from orbit_net.orbit_rs import TransactionVote
print(TypeAdapter(TransactionVote).dump_python(TransactionVote.yes())["kind"].name)
"""
    assert output_of(program) == ["YES"]


def test_mock_does_not_outlive_its_patch_in_a_module_that_was_first_used_meanwhile():
    program = """
from unittest import mock
from orbit_net import orbit_rs, raft
with mock.patch("orbit_net.raft.GrpcRaftTransport") as transport, mock.patch("orbit_net.client.ConnectionPool"):
    orbit_rs.GrpcRaftTransport, orbit_rs.GrpcTransactionMessageSender
    print(raft.GrpcRaftTransport is transport)
print(orbit_rs.GrpcRaftTransport is raft.GrpcRaftTransport is not transport)
print(isinstance(orbit_rs.GrpcTransactionMessageSender(orbit_rs.NodeId("a"), None).pool, orbit_rs.ConnectionPool))
"""
    assert output_of(program) == ["True"] * 3


def test_values_and_stubs_do_not_depend_on_the_patches_at_their_first_use():
    program = """
import pickle, sys
from unittest import mock
from orbit_net import orbit_rs
with mock.patch.dict(sys.modules), mock.patch("orbit_net.proto.orbit.shared.services.HealthServiceStub"):
    node, _ = orbit_rs.NodeId("a"), orbit_rs.HealthServiceStub
print(pickle.loads(pickle.dumps(node)) == node, orbit_rs.HealthServiceStub.__name__)
"""
    assert output_of(program) == ["True", "HealthServiceStub"]


def test_raft_command_that_was_first_used_with_patched_modules_can_be_encoded_afterwards():
    program = """
import sys
from unittest import mock
from orbit_net import raft
with mock.patch.dict(sys.modules):
    command = raft.UserCommand(5)
print(raft.decode_command(raft.encode_command(command)) == command)
"""
    assert output_of(program) == ["True"]


def test_orbit_rs_brings_the_message_types_of_the_other_modules():
    program = """
import orbit_net.orbit_rs
from orbit_net.proto.google.protobuf import Any
print(type(Any(type_url="type.googleapis.com/mvccpb.KeyValue").unpack()).__name__)
"""
    assert output_of(program) == ["KeyValue"]
