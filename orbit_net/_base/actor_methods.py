"""The gRPC methods that address single actors. A bare stub imports no cluster code, which so cannot declare them."""

ACTOR_METHODS = ("/orbit.transactions.TransactionService/",)
"""The prefixes of their paths."""
