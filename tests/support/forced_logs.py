"""Logs as ``force-new-cluster`` of 0.12.0 has left them, which must keep working."""

from dataclasses import replace

from orbit_net.raft import Entry, HardState, Membership


def force_without_a_snapshot(storage, node, cluster):
    """Make ``node`` the only member of the cluster with the ID ``cluster``, by one more entry."""
    stored = storage.load()
    term, last = stored.hard_state.term + 1, (stored.entries or [stored.snapshot])[-1].index
    members = replace(Membership.of([str(node)]), cluster=cluster)
    storage.persist(HardState(term), None, [Entry(term, last + 1, membership=members)])
