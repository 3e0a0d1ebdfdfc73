"""Receives other nodes' transaction messages, checks them, and delivers them on this node."""
