"""The part of etcd's API that any Raft group can serve: its members, their status, and the choice of its leader."""
