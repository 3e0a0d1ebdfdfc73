"""The record, kept outside the cluster, of operations on wallets, and its comparison with the wallets' state."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Literal

from chaos.wallet_app import Purse

Posting = tuple[int, str, Decimal]
"""A wallet, and the kind and amount of an entry in it."""


@dataclass
class Operation:
    """One call of ``wallet``. Its ``number`` is its index in the ledger, and its idempotency key."""

    number: int
    method: Literal["deposit", "pay", "schedule"]
    wallet: int
    amount: Decimal
    to: int = -1
    delay: float = 0.0
    outcome: Literal["acknowledged", "rejected", "unknown"] = "unknown"
    index: int = -1
    """The result, if it was acknowledged: the index of its entry."""

    def applied(self) -> list[list[Posting]]:
        """Return the alternatives for what it leaves in the wallets if it is applied once, each sorted."""
        if self.method == "deposit":
            return [[(self.wallet, "deposit", self.amount)]]
        payment = [(self.wallet, "debit", -self.amount), (self.to, "credit", self.amount)]
        if self.method == "pay":
            return [sorted(payment)]
        scheduled = (self.wallet, "scheduled", Decimal(0))
        return [sorted([scheduled, *payment]), [(self.wallet, "declined", Decimal(0)), scheduled]]


def pending_reminders(purse: Purse) -> set[int]:
    """Return the operations whose reminder was set in a wallet, and has not fired."""
    fired = {entry.number for entry in purse.entries if entry.kind in ("debit", "declined")}
    return {entry.number for entry in purse.entries if entry.kind == "scheduled"} - fired


def discrepancies(operations: Sequence[Operation], purses: Mapping[int, Purse]) -> Iterator[str]:
    """Yield each difference between the ledger and the wallets, which must be at rest."""
    postings: dict[int, list[Posting]] = defaultdict(list)
    for wallet, purse in purses.items():
        for entry in purse.entries:
            postings[entry.number].append((wallet, entry.kind, entry.amount))
        if purse.balance < 0 or purse.balance != sum(entry.amount for entry in purse.entries):
            yield f"wallet {wallet} has a balance of {purse.balance}, which is negative or not the sum of its entries"
        for number in pending_reminders(purse):
            yield f"the reminder of operation {number} in wallet {wallet} is lost"
    deposited = Decimal(0)
    for operation in operations:
        found = sorted(postings.pop(operation.number, []))
        allowed = {"acknowledged": operation.applied(), "rejected": [[]], "unknown": [[], *operation.applied()]}
        if found not in allowed[operation.outcome]:
            yield f"{operation} left {found}"
        elif operation.outcome == "acknowledged":
            entries = purses[operation.wallet].entries[operation.index :]
            if not entries or entries[0].number != operation.number:
                yield f"{operation} returned an index that is not that of its entry"
        if operation.method == "deposit" and (operation.outcome == "acknowledged" or found):
            deposited += operation.amount
    for number in postings:
        yield f"operation {number} is in the wallets, but was never called"
    if (total := sum(purse.balance for purse in purses.values())) != deposited:
        yield f"the wallets hold a total of {total}, but {deposited} was deposited"
