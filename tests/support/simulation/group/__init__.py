"""Simulation of whole embedded nodes: replicated participants, mixed transactions and idempotency keys."""
