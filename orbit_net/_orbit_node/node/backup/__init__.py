"""Cluster backups: their file format, and offline recovery of a node's data folder."""
