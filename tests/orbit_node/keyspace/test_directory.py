"""The tests of the etcd directory, run against the key space."""

import pytest

from orbit_node.etcd import test_etcd
from support.keyspace_members import members

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def _ours(monkeypatch):
    monkeypatch.setattr(test_etcd, "etcd", members)


test_resolver_sees_other_nodes_join_drain_and_leave = test_etcd.test_resolver_sees_other_nodes_join_drain_and_leave
test_etcd_placement_respects_node_tags_and_capacity = test_etcd.test_etcd_placement_respects_node_tags_and_capacity
test_node_reports_its_own_and_its_actors_leases_until_it_stops = (
    test_etcd.test_node_reports_its_own_and_its_actors_leases_until_it_stops
)
test_node_with_a_revoked_lease_notifies_subscribers_and_rejoins = (
    test_etcd.test_node_with_a_revoked_lease_notifies_subscribers_and_rejoins
)
test_restarted_node_replaces_its_old_registration_and_claims = (
    test_etcd.test_restarted_node_replaces_its_old_registration_and_claims
)

slow = pytest.mark.slow
test_actors_of_a_killed_node_move_when_its_lease_expires = slow(
    test_etcd.test_actors_of_a_killed_node_move_when_its_lease_expires
)
test_lookups_and_watches_recover_after_etcd_restarts_under_load = slow(
    test_etcd.test_lookups_and_watches_recover_after_etcd_restarts_under_load
)
test_directory_survives_the_loss_of_one_of_three_etcd_members = slow(
    test_etcd.test_directory_survives_the_loss_of_one_of_three_etcd_members
)
test_concurrent_resolvers_agree_on_one_owner_per_actor = slow(
    test_etcd.test_concurrent_resolvers_agree_on_one_owner_per_actor
)
