"""A member of a Raft group as a server runs it: its start, its readiness and its hand-over."""
