"""Simulation of distributed transactions between bank nodes, and its invariants."""
