"""Distributed transactions by two-phase commit."""
