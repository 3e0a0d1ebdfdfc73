"""The IDs of stored actors, the protocol of a store, and listing."""
