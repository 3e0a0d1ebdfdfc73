"""Authentication of cluster nodes, by certificate or by shared secret."""
