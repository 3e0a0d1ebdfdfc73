"""Chaos tests on real processes, with one module of scenarios for each kind of cluster."""
