"""The replicas of one coordinator: processes that share a node ID, an address and a decision log in PostgreSQL."""
