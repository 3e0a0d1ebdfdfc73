"""One server and one PgBouncer for this folder, and an emptied database for each test."""

from contextlib import closing

import pytest

from support.postgres_server import pgbouncer
from support.postgres_users import LOGINS, Site, server_with_logins
from support.shared_log import sweep_often
from support.state_stores import no_libpq_defaults

__all__ = ["no_libpq_defaults"]


@pytest.fixture(params=["asyncio", pytest.param("trio", marks=pytest.mark.release)])
def anyio_backend(request):
    """Connections are used in threads, so the gate has one event loop."""
    return request.param


@pytest.fixture(autouse=True)
def short_timers(monkeypatch):
    sweep_often(monkeypatch)


@pytest.fixture(scope="package")
def operated_server():
    with server_with_logins() as server:
        yield server


@pytest.fixture(scope="package")
def pooler(operated_server):
    with pgbouncer(operated_server, LOGINS, size=14) as port:
        yield port


@pytest.fixture
def direct(operated_server):
    """A database to which its users connect directly."""
    with closing(Site(operated_server)) as site:
        yield site


@pytest.fixture
def pooled(direct, pooler):
    """A database behind PgBouncer in transaction mode."""
    direct.ports = [pooler]
    return direct


@pytest.fixture(params=["direct", pytest.param("pooled", marks=pytest.mark.release)])
def site(request):
    return request.getfixturevalue(request.param)
