"""Simulated replicas of one coordinator, on a model of their shared log."""
