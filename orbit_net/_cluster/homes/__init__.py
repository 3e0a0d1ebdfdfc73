"""Tracks which node stores each actor's two-phase commit state, and moves, backs up and restores that state.

The actors that take part in transactions are divided into *shards* by hashing. There is one shard for each of the
cluster's original nodes, and the set of shards never changes. Each shard has one *home*, which consists of the node
that stores the shard and the ID of that node's vote log. Every node stores the homes of all shards and exchanges them
with the other nodes, so tracking the homes needs neither Raft nor etcd.

Before a node votes in a transaction on an actor's behalf, it looks up the home of the actor's shard. It votes only if
the log ID in that home is the ID of its own vote log. A node that has lost its disk has a new log with another ID, so
it cannot mistake that empty log for the real state.

A cluster has no shards until a program first registers a transaction participant on one of its nodes. The nodes then
*found* the shards: they agree on the list of shards, and store it. Before that, each node reports only a *proposal*:
the shards that would follow from the ``[peers]`` in its configuration. A proposed shard does not exist yet, so no
operation may wait for it, move it or restore it.
"""
