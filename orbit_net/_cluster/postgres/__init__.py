"""Connections to PostgreSQL, and the rules of a session, for the state store, the shared log and the participant."""
