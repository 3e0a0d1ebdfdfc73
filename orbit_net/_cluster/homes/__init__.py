"""Tracks which node stores each actor's two-phase commit state, and moves, backs up and restores that state.

The actors that take part in transactions are divided into *shards* by hashing. There is one shard for each of the
cluster's original nodes, and the set of shards never changes. Each shard has one *home*, which consists of the node
that stores the shard and the ID of that node's vote log. Every node stores the homes of all shards and exchanges them
with the other nodes, so tracking the homes needs neither Raft nor etcd.

A node votes for an actor only if the home of the actor's shard names the node's current vote log. A node that has lost
its disk has a new log with another ID, so it cannot mistake that empty log for the real state.

A cluster has no shards until a program first registers a transaction participant on one of its nodes. The nodes then
*found* the shards: they agree on the list of shards, and store it. Before that, each node reports only a *proposal*:
the shards that would follow from the ``[peers]`` in its configuration. A proposed shard does not exist yet, so no
operation may wait for it, move it or restore it.
"""
