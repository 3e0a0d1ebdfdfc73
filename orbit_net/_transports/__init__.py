"""The four transports of Orbit-RS, with its wire protocol: streams, health, transactions and Raft."""
