"""Keeps browsers and SDKs away from their default hosts."""

from pathlib import Path

import pytest


@pytest.fixture(scope="module", autouse=True)
def _loopback_only():
    routes = Path("/proc/net/route").read_text("ascii").splitlines()[1:]
    assert not routes, "run these tests with make web-clients"
