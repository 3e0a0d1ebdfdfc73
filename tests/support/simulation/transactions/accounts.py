"""Simulated accounts, with a version counter that makes each state unique."""

from __future__ import annotations

from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference, StringKey

__all__ = ["INITIAL", "Account", "account"]

INITIAL = 100


def account(host, number):
    """Return a reference to an account. Its actor type determines its node."""
    return AddressableReference(f"Account-{host}", StringKey(str(number)))


class Account:
    """A non-negative balance with a version counter."""

    def initial(self, actor):
        return [INITIAL, 0]

    def apply(self, state, operation):
        """Add an amount, which may be negative."""
        balance, changes = state
        if balance + operation.operation_data < 0:
            raise TransactionRefused("not enough money")
        return [balance + operation.operation_data, changes + 1]
