"""The load balancing policies and their algorithms."""
