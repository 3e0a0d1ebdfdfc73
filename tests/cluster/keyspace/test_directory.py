"""The directory of actors in our own cluster: the tests that a real etcd passes, as they are."""

import pytest

from cluster.directory import test_etcd
from support.keyspace_members import members

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def _ours(monkeypatch):
    monkeypatch.setattr(test_etcd, "etcd", members)


test_members_come_drain_and_go = test_etcd.test_members_come_drain_and_go
test_where_actors_may_be = test_etcd.test_where_actors_may_be
test_what_a_node_holds = test_etcd.test_what_a_node_holds
test_a_node_that_loses_its_lease = test_etcd.test_a_node_that_loses_its_lease_says_so_and_comes_back
test_a_node_that_starts_again = test_etcd.test_a_node_that_starts_again_takes_over_its_own_name

slow = pytest.mark.slow
test_a_killed_nodes_actors_move = slow(test_etcd.test_a_killed_nodes_actors_move_when_its_lease_runs_out)
test_restarted_under_load = slow(test_etcd.test_etcd_restarted_under_load)
test_three_go_on_without_one = slow(test_etcd.test_a_cluster_of_three_goes_on_without_one)
test_twenty_claimants = slow(test_etcd.test_twenty_claimants_find_one_owner)
