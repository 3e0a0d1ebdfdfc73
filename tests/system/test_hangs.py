"""A hanging test of this suite fails with its name, long before the configured timeout."""

import pytest

from support.pytest_run import run_pytest

pytestmark = [pytest.mark.once, pytest.mark.slow, pytest.mark.posix("SIGALRM")]

CONFTEST = """
from support import hangs
hangs.IDLE_TIMEOUT, hangs.GRACE, hangs.IDLE_SHARE = 1.0, 0.5, {share}
"""
TESTS = """
import time, anyio, pytest, trio

@pytest.fixture
async def resource():
    yield

@pytest.mark.anyio
async def test_waits(resource):
    await anyio.Event().wait()

@pytest.fixture
def stuck():
    yield
    time.sleep(1000)

def test_fails(stuck):
    assert False

@pytest.mark.slow
def test_marked():
    time.sleep(1.2)

def test_unmarked():
    time.sleep(1.2)
"""


def run(folder, *arguments, share=100):
    (folder / "pytest.ini").write_text("[pytest]\ntimeout = 1000\nmarkers = slow", "utf-8")
    (folder / "conftest.py").write_text(CONFTEST.format(share=share), "utf-8")
    (folder / "test_it.py").write_text(TESTS, "utf-8")
    return run_pytest(folder, "-q", "-p", "anyio", "-p", "timeout", "-p", "support.hangs", *arguments)


@pytest.mark.parametrize("name", ["test_waits[asyncio]", "test_waits[trio]", "test_fails"])
def test_hanging_test_or_teardown_is_named(tmp_path, name):
    done = run(tmp_path, f"test_it.py::{name}")
    assert done.returncode != 0
    assert f"test_it.py::{name} hangs" in done.stderr


def test_run_with_xdist_goes_on_after_a_hang_and_lets_a_slow_test_finish(tmp_path):
    done = run(tmp_path, "-p", "xdist", "-n", "1", "test_it.py::test_waits[trio]", "test_it.py::test_marked")
    assert "test_it.py::test_waits[trio]" in done.stdout
    assert "1 passed" in done.stdout


def test_test_that_is_not_idle_keeps_the_configured_timeout(tmp_path):
    assert run(tmp_path, "test_it.py::test_unmarked", share=0).returncode == 0
