"""Tracks which node stores each actor's two-phase commit state, and moves, backs up and restores that state.

The actors of transactions are divided into *shards* by a hash over the names of the founding nodes. The shards never
change. Each has one *home*: a node, and the ID of that node's vote log. Every node stores the homes of all shards and
exchanges them with the others, so none of this needs Raft or etcd. A node votes for an actor only if the record names
its own log, which is how a lost log is told from a new one.
"""

from orbit_net._cluster.node.homes.directory import HomeDirectory

__all__ = ["HomeDirectory"]
