"""Shared test support: misbehaving peers, test doubles, processes, clusters and simulations."""
