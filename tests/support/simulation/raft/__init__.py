"""Simulation of Raft clusters, and its invariants."""
