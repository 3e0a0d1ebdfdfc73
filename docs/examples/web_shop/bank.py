"""The second service, which keeps the customers' accounts in the database BANK_DATABASE. It needs no disk."""

import os
from typing import Any

import anyio
from nodes import new_node

from orbit_net.errors import TransactionRefused
from orbit_net.transactions import PostgresParticipant, TransactionOperation


def pay(cursor: Any, operation: TransactionOperation) -> None:
    """Charge an account for an order, unless that has been done."""
    if operation.operation_type != "pay":
        raise TransactionRefused(f"unknown operation {operation.operation_type}")
    customer, data = str(operation.target_actor.key), operation.operation_data
    payment = [data["order"], customer, data["amount"]]
    cursor.execute("SELECT FROM payments WHERE id = %s AND customer = %s AND amount = %s", payment)
    if cursor.rowcount:
        return
    cursor.execute(
        "UPDATE accounts SET balance = balance - %s WHERE customer = %s AND balance >= %s",
        [data["amount"], customer, data["amount"]],
    )
    if not cursor.rowcount:
        raise TransactionRefused("not enough money")
    cursor.execute("INSERT INTO payments VALUES (%s, %s, %s) ON CONFLICT DO NOTHING", payment)
    if not cursor.rowcount:
        raise TransactionRefused("another order has this ID")


async def main() -> None:
    """Serve until SIGTERM."""
    database = os.environ["BANK_DATABASE"]
    async with new_node("bank", database, {"Account": PostgresParticipant(database, pay)}) as node:
        await node.run()


if __name__ == "__main__":
    anyio.run(main)
