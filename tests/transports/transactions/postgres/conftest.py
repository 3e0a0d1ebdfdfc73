"""One server for this folder, and a database with fresh tables for each test."""

import pytest

from support.postgres_bank import CONNECTIONS, PREPARED, Bank, fast_server


@pytest.fixture(scope="package")
def shared_server():
    with fast_server() as running:
        yield running


@pytest.fixture(scope="package")
def unused_databases():
    """Creating and deleting a database costs more than most tests, so the next test gets one that is not in use."""
    return []


@pytest.fixture
def bank(shared_server, unused_databases):
    bank = Bank(shared_server, unused_databases.pop() if unused_databases else None)
    yield bank
    shared_server.start()  # the test may have left it killed
    if bank.sql(CONNECTIONS) == [[0]] and not bank.sql(PREPARED):
        unused_databases.append(bank.name)
