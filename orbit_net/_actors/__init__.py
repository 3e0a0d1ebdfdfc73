"""Virtual and durable actors, their stores, and ``OrbitNode``, which assembles them with the transports."""
