"""Tracks which node stores each actor's two-phase commit state, and moves, backs up and restores that state.

The actors of transactions are divided into *shards* by a hash over the names of the founding nodes. The shards never
change. Each shard has one *home*: a node, and the ID of that node's vote log. Every node stores the homes of all shards
and exchanges them with the other nodes, so none of this needs Raft or etcd.

A node votes for an actor only if the home of the actor's shard names the node's current vote log. A node that has lost
its disk has a new log with another ID, so it cannot mistake that empty log for the real state.

The shards are founded when a node first registers a participant. Until then a cluster has no shards, and its nodes
report only a proposal that they derive from ``[peers]``. No procedure may wait for, move or restore a shard that is
only proposed.
"""
