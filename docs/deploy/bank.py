"""The example program of these deployment files. Replace it with yours."""


class Account:
    """An in-memory account. A real one loads its balance in ``on_activate``."""

    def __init__(self, reference: object) -> None:
        self.balance = 0

    async def deposit(self, amount: int) -> int:
        """Add an amount, and return the balance."""
        self.balance += amount
        return self.balance
