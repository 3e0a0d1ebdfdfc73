"""Actor classes, their clients, and the engine that runs them in a Raft group. ``OrbitNode`` has its own package."""
