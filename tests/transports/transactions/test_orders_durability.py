"""The SQLite participant of the orders example syncs what it reports as done."""

import sqlite3
from contextlib import closing

import pytest

from orbit_net.model import AddressableReference, NodeId, NoKey
from orbit_net.transactions import TransactionId, TransactionOperation, VoteKind
from support import orders_node
from support.mutation import load_tests

pytestmark = pytest.mark.anyio

STOCK = AddressableReference("Stock", NoKey())
EXTRA = 3
"""The only level of ``PRAGMA synchronous`` that syncs the removal of the journal, which is the commit."""


async def test_orders_example_commits_its_votes_and_decisions_with_a_synced_journal_removal(tmp_path, monkeypatch):
    quantities, path, levels = load_tests(orders_node.EXAMPLE / "quantities.py"), str(tmp_path / "stock.db"), []
    connect = sqlite3.connect
    with closing(connect(path)) as database, database:
        database.executescript(quantities.SCHEMA)
        database.execute("INSERT INTO quantities VALUES ('lamp', 5)")

    class Connection(sqlite3.Connection):
        def __exit__(self, *details):
            levels.extend(self.execute("PRAGMA synchronous").fetchone())
            return super().__exit__(*details)

    monkeypatch.setattr(sqlite3, "connect", lambda name: connect(name, factory=Connection))
    stock, transaction = quantities.Quantities(STOCK, path), TransactionId.new(NodeId("shop"))
    operation = TransactionOperation("1", STOCK, "change", {"key": "lamp", "change": -2})
    assert (await stock.prepare(transaction, [operation], 5)).kind is VoteKind.YES
    await stock.commit(transaction)
    assert levels == [EXTRA, EXTRA]
