"""The second service, which keeps the customers' accounts in the database BANK_DATABASE. It needs no disk."""

import os
from typing import Any

import anyio
from nodes import BANK, listen_address, resolver, security_of

from orbit_net.errors import TransactionRefused
from orbit_net.server import Server
from orbit_net.transactions import PostgresParticipant, TransactionNode, TransactionOperation


def pay(cursor: Any, operation: TransactionOperation) -> None:
    """Charge an account for an order, unless that has been done."""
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
    security = security_of(BANK)
    node = TransactionNode(BANK, resolver(), security=security)
    node.register("Account", PostgresParticipant(os.environ["BANK_DATABASE"], pay))
    async with node, Server([node.service], tls=security.tls if security else None) as server:
        await server.serve(listen_address(BANK), background=[node.wait_stopped])


if __name__ == "__main__":
    anyio.run(main)
