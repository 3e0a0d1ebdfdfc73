"""Invokes a cluster's actors from a program that is not a node."""
