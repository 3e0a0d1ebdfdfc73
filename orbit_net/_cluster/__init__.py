"""The cluster layer, wire-compatible with Orbit-RS: actors, transactions, Raft and an etcd-compatible store."""
