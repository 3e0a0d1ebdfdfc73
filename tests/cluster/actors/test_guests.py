"""Actors that live because clients have called them. No event loop here."""

import pytest

from orbit_net._cluster.actors.actor_server import ActivationQuota


class Actor:
    """As far as its place is concerned."""

    def __init__(self, node, client, quiet_since=None):
        self.node, self.client, self.quiet_since = node, client, quiet_since

    @property
    def is_quiet(self):
        return self.quiet_since is not None

    def close(self):
        """Go at once."""
        self.node.leave(self)


class Node:
    """Has ``most`` places, and calls that end at once or never."""

    def __init__(self, most):
        self.most, self.actors, self.now = most, [], 0
        self.guests = ActivationQuota(lambda active: active < most)

    def call(self, client, *, quiet=True):
        """Call a new actor; return it, or None where it found no place."""
        self.now += 1
        if not self.guests.admit(client, len(self.actors)) or len(self.actors) >= self.most:
            return None
        actor = Actor(self, client, self.now if quiet else None)
        self.actors.append(actor)
        if client is not None:
            self.guests.enter(client, actor)
        return actor

    def leave(self, actor):
        """Let go of one."""
        self.actors.remove(actor)
        if actor.client is not None:
            self.guests.leave(actor.client, actor)


@pytest.mark.parametrize(("quiet", "most"), [(True, 500), (False, 667)])
def test_a_client_leaves_room(quiet, most):
    """Half of the places while its actors are quiet, for they go for its next ones; two thirds if none is."""
    node = Node(1_000)
    called = [node.call("a", quiet=quiet) for _ in range(3_000)]
    assert node.guests.count("a") == len(node.actors) == most
    assert (None in called) is not quiet
    assert node.call("b")
    assert node.call(None)


def test_who_was_called_last_stays():
    """Of the oldest few, the one that has been quiet for longest goes."""
    node = Node(100)
    first = [node.call("a") for _ in range(50)]
    for actor in first[:5]:
        actor.quiet_since = 1_000
    busy = first[5]
    busy.quiet_since = None
    for _ in range(10):
        node.call("a")
    assert [actor in node.actors for actor in first[:7]] == [True] * 6 + [False]


def test_clients_make_room_for_nodes():
    """When hardly any place is left, the quiet ones of whoever has most go for those of everybody."""
    node = Node(100)
    for client in "aab":
        for _ in range(30):
            node.call(client)
    own = [node.call(None) for _ in range(80)]
    assert None not in own
    assert node.guests.count("a") < 15


def test_nobody_is_remembered():
    """Without an actor."""
    node = Node(10)
    for client in map(str, range(100)):
        node.call(client).close()
    assert repr(node.guests) == "<ActivationQuota: 0 actors of 0 clients>"
