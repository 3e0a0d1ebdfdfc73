"""Simulation of actor classes in a Raft group: calls from nodes and clients, reminders, scans and queries."""
