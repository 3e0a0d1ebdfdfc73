"""Forwarding of proposals and reads from any Raft member to the leader. ``core`` explains the design."""
