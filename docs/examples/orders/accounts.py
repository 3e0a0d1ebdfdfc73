"""A participant that keeps balances in PostgreSQL. Each customer is an actor."""

# pg8000 has no type annotations.
# pyright: reportMissingTypeStubs=false, reportUnknownVariableType=false

import os
from typing import Any
from urllib.parse import unquote, urlsplit

from pg8000.native import Connection

from orbit_net.errors import TransactionRefused
from orbit_net.transactions import PostgresParticipant, TransactionOperation


def change(cursor: Any, operation: TransactionOperation) -> None:
    """Change a customer's balance, or vote no."""
    if operation.operation_type != "change":
        raise TransactionRefused(f"unknown operation {operation.operation_type}")
    key, amount = str(operation.target_actor.key), operation.operation_data["change"]
    cursor.execute("UPDATE accounts SET amount = amount + %s WHERE key = %s RETURNING amount", [amount, key])
    row = cursor.fetchone()
    if row is None or row[0] < 0:
        raise TransactionRefused(f"not enough in {key}")


def connect(url: str) -> Any:
    """Open a connection for setting up the database. The password may be in $PGPASSWORD."""
    parts = urlsplit(url)
    if parts.scheme not in ("postgres", "postgresql") or not parts.username or not parts.hostname or parts.query:
        raise SystemExit("the URL must have the form postgresql://USER@HOST:PORT/DATABASE")
    return Connection(
        unquote(parts.username),
        password=unquote(parts.password or "") or os.environ.get("PGPASSWORD"),
        host=parts.hostname,
        port=parts.port or 5432,
        database=unquote(parts.path[1:]) or None,
        timeout=10,
    )


def create_postgresql(url: str, key: str, amount: int) -> PostgresParticipant:
    """Create the table with one row, and return its participant."""
    with connect(url) as database:
        database.run("CREATE TABLE IF NOT EXISTS accounts (key text PRIMARY KEY, amount bigint NOT NULL)")
        database.run("INSERT INTO accounts VALUES (:key, :amount) ON CONFLICT DO NOTHING", key=key, amount=amount)
    return PostgresParticipant(url, change)
