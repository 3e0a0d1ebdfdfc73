"""Cluster membership and actor placement."""
