"""One PostgreSQL server, and empty tables for each test."""

import pytest

from support.postgres_server import postgres
from support.shared_log import emptied, sweep_often


@pytest.fixture(params=["asyncio", pytest.param("trio", marks=pytest.mark.release)])
def anyio_backend(request):
    """Both event loops. The gate runs trio only for the tests that list it themselves."""
    return request.param


@pytest.fixture(scope="session")
def server():
    with postgres(max_prepared_transactions=100, fsync="off") as running:
        yield running


@pytest.fixture
def database(server):
    with emptied(server) as connection:
        yield connection


@pytest.fixture
def url(server, database, monkeypatch):
    """The URL of ``database``, for replicas that sweep often."""
    sweep_often(monkeypatch)
    return server.url("postgres")
