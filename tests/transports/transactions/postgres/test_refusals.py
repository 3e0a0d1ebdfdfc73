"""Which no votes of a PostgresParticipant are refusals."""

import pytest

from orbit_net.errors import TransactionAborted, TransactionRefused
from support.postgres_bank import ANN, nodes, order

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]


def apply(cursor, operation):
    match operation.operation_data:
        case "refuse":
            raise TransactionRefused("not enough money")
        case "try later":
            raise TransactionRefused("try later", retryable=True)
        case "return":
            return TransactionRefused("not enough money")
        case "bug":
            raise KeyError("a secret")
        case statement:
            return cursor.execute(statement)


async def test_only_a_transaction_refused_of_apply_is_a_refusal(bank):
    expected = {
        "refuse": ("not enough money", False),
        "try later": ("try later", True),
        "bug": (None, False),
        "return": (None, False),
        "COMMIT": (None, False),
        "INSERT INTO accounts VALUES ('ann', 1)": (None, False),  # it may be the repetition of a paid order
        "UPDATE accounts SET amount = 0 WHERE key = 'bob'": (None, True),
        "SELECT pg_terminate_backend(pg_backend_pid())": (None, True),
    }
    found = {}
    async with nodes(bank.url, apply, shops=1, lock_timeout=0.05) as [_, shop]:
        with bank.session() as other:
            other.run("BEGIN; SELECT FROM accounts WHERE key = 'bob' FOR UPDATE")
            for data in expected:
                with pytest.raises(TransactionAborted) as raised:
                    await order(shop, {ANN: data})
                found[data] = raised.value.refusal, raised.value.retryable
    assert found == expected
