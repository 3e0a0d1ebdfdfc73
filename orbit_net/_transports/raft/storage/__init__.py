"""Storage of a Raft node's term, vote, log and snapshots, in memory or on disk."""
