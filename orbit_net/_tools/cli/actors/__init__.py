"""The commands for actors and transactions: ``invoke``, ``state`` and ``tx``."""
