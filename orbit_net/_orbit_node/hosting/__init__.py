"""Runs the actors of one node: activations, their mailboxes and their turns."""
