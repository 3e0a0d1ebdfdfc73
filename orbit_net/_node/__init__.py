"""``EmbeddedNode``, which assembles the four transports from their public parts, with the safe settings."""
