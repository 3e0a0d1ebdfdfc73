"""Tracks which node stores each actor's two-phase commit state, and moves, backs up and restores that state.

The actors of transactions are divided into *shards* by a hash over the names of the founding nodes. The shards never
change. Each has one *home*: a node, and the ID of that node's vote log. Every node stores the homes of all shards and
exchanges them with the others, so none of this needs Raft or etcd. A node votes in a transaction only if the home of
the actor's shard has the ID of its current vote log. So a node that has lost its disk cannot mistake an empty log for
the real state.

The shards are founded when a node first registers a participant. Until then a cluster has none: what its nodes report
is only a proposal from ``[peers]``, which no procedure may wait for, move or restore.
"""
