"""The next step of a message, decided without any I/O."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._orbit_node.routing.invocation_router import MAX_DELIVERIES, route
from orbit_net.model import Failure, InfoRequest, Message, NodeId, RoutedUnicast, Unicast

A, B, C = NodeId("a"), NodeId("b"), NodeId("c")


def step(target, *, attempts=0, here=A):
    """Route a message with this target."""
    return route(here, Message(1, InfoRequest(), B, target, attempts))


@pytest.mark.parametrize("target", [None, Unicast(A), RoutedUnicast((A,))])
def test_message_addressed_to_the_local_node_is_delivered(target):
    assert step(target) is None


def test_message_for_another_node_is_forwarded_to_the_next_hop():
    assert step(Unicast(B)) == Unicast(B)
    assert step(RoutedUnicast((A, B, C))) == RoutedUnicast((B, C))
    assert step(RoutedUnicast((A, B))) == Unicast(B)
    assert step(RoutedUnicast((B, C))) == RoutedUnicast((B, C))


@pytest.mark.parametrize(
    "targets", [(A, B, A), (B, A), (B, C, B), (A, A), tuple(NodeId(str(number)) for number in range(33))]
)
def test_looping_or_overlong_actor_message_route_is_rejected(targets):
    assert isinstance(step(RoutedUnicast(targets)), Failure)


def test_message_is_rejected_after_the_maximum_number_of_deliveries():
    assert isinstance(step(Unicast(B), attempts=MAX_DELIVERIES), Failure)


@pytest.mark.slow
@given(st.lists(st.integers(0, 20), min_size=1, max_size=40))
def test_any_route_ends_in_delivery_or_rejection_within_its_length(hops):
    nodes = [NodeId(str(hop)) for hop in hops]
    here, target = NodeId("start"), RoutedUnicast(tuple(nodes))
    for _ in range(len(nodes) + 1):
        decision = step(target, here=here)
        if not isinstance(decision, (Unicast, RoutedUnicast)):
            break
        here, target = decision.target if isinstance(decision, Unicast) else decision.targets[0], decision
    assert isinstance(decision, Failure) or (decision is None and here == nodes[-1])
