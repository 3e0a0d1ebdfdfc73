"""Sends transaction messages to other nodes, by unary calls or on the batching stream."""
