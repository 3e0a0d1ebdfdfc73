"""The actor simulation with durable actors: wallets, a store that fails, and a ledger."""
