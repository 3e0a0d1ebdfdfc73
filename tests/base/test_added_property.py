"""A program keeps its own attribute when a later release adds a property of that name."""

import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.model import NodeId
from orbit_net.transactions import TransactionNode


@pytest.mark.parametrize(("part", "name"), [("service", "in_doubt_transactions"), ("coordinator", "refused_commits")])
def test_assignment_shadows_the_property_on_that_object_only(part, name):
    assigned, other = (getattr(TransactionNode(NodeId("a"), StaticNodeResolver([])), part) for _ in range(2))
    setattr(assigned, name, 7)
    assert (getattr(assigned, name), getattr(other, name)) == (7, [])
