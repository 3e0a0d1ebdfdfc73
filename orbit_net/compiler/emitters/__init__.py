"""Writes the Python source of messages, stubs, service bases and descriptors."""
