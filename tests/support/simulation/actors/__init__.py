"""Simulation of actor nodes with etcd leases, and its invariants."""
