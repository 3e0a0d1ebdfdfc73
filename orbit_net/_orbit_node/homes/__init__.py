"""Tracks which node stores each actor's two-phase commit state, and moves, backs up and restores that state.

The actors that take part in transactions are divided into *shards* by hashing. There is one shard for each node that
the cluster had when the shards were created. The set of shards never changes afterwards.

A node stores the state of its shards in its *vote log*. That is the log in which the node's actors, as participants in
two-phase commit, record their votes.

The *home* of a shard is a pair: the node that stores the shard, and the ID of that node's vote log. Every node keeps
the homes of all shards and exchanges them with the other nodes, so tracking the homes needs neither Raft nor etcd.

The log ID protects against a lost disk. A node that has lost its disk starts with an empty vote log, and must not
mistake that log for the real state. The empty log has a new ID, which differs from the ID in the shard's home. A node
votes for an actor only if those two IDs match. An older copy of the log has the same ID, so the nodes also record each
other's latest start; see :mod:`.starts`.

A cluster has no shards until a program first registers a transaction participant on one of its nodes. The nodes then
agree on the list of shards, and store it. This step is called *founding*.

Before the founding, a node that is queried for the homes reports only a *proposal*: one shard for each node in the
``[peers]`` section of its configuration. A proposed shard does not exist yet, so no operation may wait for it, move it
or restore it.

A cluster that was restored from ``snapshot save`` has shards even without participants. Those shards are empty, so
accepting their loss costs nothing.

To capture one moment, a backup pauses transactions for at most 15 s:

1. New transactions wait, and the running ones get 1 s to end.
2. Participants then reject requests for votes, as retryable. The backup fails if a transaction stays in doubt for 5 s.
3. Each node copies its state in memory, and transactions resume.
"""
