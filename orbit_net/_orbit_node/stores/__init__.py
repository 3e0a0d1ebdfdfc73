"""The state stores of durable actors: SQLite, PostgreSQL, etcd or the key space, and memory."""
