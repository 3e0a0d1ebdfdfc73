"""An etcd-compatible key-value store, replicated by Raft."""
