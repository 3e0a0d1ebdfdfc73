"""The callers and the audit of the comparison of replicated stores, on accounts in memory."""

import pytest
from benchmarks.whole.store import ACCOUNTS, OPENING, Callers, Part, audit
from benchmarks.whole.store_rows import Row

pytestmark = pytest.mark.anyio


class Bank:
    def __init__(self):
        self.balances = dict.fromkeys(ACCOUNTS, OPENING)
        self.used = []

    async def transfer(self, source, target, amount):
        self.used += [source, target]
        if amount > self.balances[source]:
            return False
        self.balances[source] -= amount
        self.balances[target] += amount
        return True

    async def balance(self, account):
        self.used.append(account)
        return self.balances[account]

    async def total(self):
        return sum(self.balances.values())


@pytest.mark.parametrize(("call", "samples"), [("actor transfer", 79), ("actor read", 157)])
async def test_four_clients_walk_through_all_accounts_and_share_none(call, samples):
    used = []
    for number in range(4):
        bank = Bank()
        callers = Callers(bank, Part(number, 4))
        for _ in range(samples):
            figures = await callers.run(Row(call, 64, "four clients"), 0)
            assert figures["calls"] == 16
        used += set(bank.used)
    assert sorted(used) == sorted(ACCOUNTS)


async def test_audit_notices_a_unit_that_the_last_account_has_lost():
    bank = Bank()
    await audit(bank)
    bank.balances[ACCOUNTS[-1]] -= 1
    with pytest.raises(ValueError, match="expected"):
        await audit(bank)
