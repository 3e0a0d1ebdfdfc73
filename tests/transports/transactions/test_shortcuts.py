"""The fast paths of the transaction transport give the same results as the plain ones."""

import pickle
from dataclasses import astuple, replace
from itertools import product

import pytest

from orbit_net._transports.common.model.frozen import builder, replacer
from orbit_net._transports.common.model.key import key_from_text
from orbit_net._transports.transactions.transaction_id import as_text, name_of, reference_of
from orbit_net._transports.transactions.transport import for_groups
from orbit_net.errors import DecodeError
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NodeId, NoKey, StringKey
from orbit_net.transactions import (
    Acknowledge,
    Prepare,
    TransactionId,
    TransactionMessageConverter,
    TransactionOperation,
    TransactionOperationConverter,
)

ID = TransactionId.generate(NodeId("here"))
KEYS = [StringKey("42"), Int32Key(42), Int64Key(42), StringKey(""), StringKey("no-key"), NoKey()]
ACTORS = [AddressableReference(kind, key) for key in KEYS for kind in "AB"]
OWNERS = ACTORS + sorted(ACTORS, key=str)
PREPARE = Prepare(ID, [TransactionOperation(f"op-{n}", actor, "x", [1], n or None) for n, actor in enumerate(OWNERS)])


def test_built_and_copied_instances_equal_constructed_ones():
    plain = Acknowledge(ID, ACTORS[0], False, "why")
    assert pickle.dumps(builder(Acknowledge)(ID, ACTORS[0], False, "why")) == pickle.dumps(plain)
    assert replacer(Acknowledge, "error")(plain, "other") == replace(plain, error="other")


def test_names_identify_actors_as_their_text_forms_do():
    for actor in ACTORS:
        plain = AddressableReference(actor.addressable_type, key_from_text(str(actor.key)))
        assert {reference_of(*name_of(actor)), as_text(actor)} == {plain}
    for first, second in product(ACTORS, repeat=2):
        assert (name_of(first) == name_of(second)) == (as_text(first) == as_text(second))


@pytest.mark.parametrize("count", [1, 2, 3, 13])
def test_split_gives_each_group_the_operations_of_its_actors_once_and_in_order(count):
    groups = [ACTORS[start:7:count] for start in range(count)]
    for group, message in zip(groups, for_groups(PREPARE, groups), strict=True):
        wanted = set(map(as_text, group))
        assert message == Prepare(ID, [each for each in PREPARE.operations if as_text(each.target_actor) in wanted])


def test_operations_of_a_prepare_decode_as_they_do_alone_and_share_no_data():
    proto = TransactionMessageConverter.to_proto(PREPARE)
    together = TransactionMessageConverter.from_proto(proto).operations
    alone = map(TransactionOperationConverter.from_proto, proto.prepare.operations)
    assert list(map(astuple, together)) == list(map(astuple, alone))
    assert len({id(each.operation_data) for each in together}) == len(together)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("operation_id", ""),
        ("operation_type", ""),
        ("target_actor_type", ""),
        ("operation_data", ""),
        ("operation_data", "NaN"),
        ("compensation_data", "{"),
        ("compensation_data", ""),
    ],
)
def test_invalid_operation_of_a_prepare_is_rejected_with_its_path(field, value):
    proto = TransactionMessageConverter.to_proto(PREPARE)
    setattr(proto.prepare.operations[3], field, value)
    with pytest.raises(DecodeError, match=rf"prepare\.operations\[3\]\.{field}: "):
        TransactionMessageConverter.from_proto(proto)
