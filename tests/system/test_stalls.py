"""``make stalls`` finds the tests that hang on real time being short, and no others."""

import re

import pytest

from support.pytest_run import run_pytest

pytestmark = pytest.mark.once

TESTS = """
import anyio
import pytest

from support.settle import turns

pytestmark = pytest.mark.anyio


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request):
    return request.param


async def test_hurried():
    with anyio.fail_after(1):
        await turns(50)


async def test_hurried_in_virtual_time(virtual_time):
    await test_hurried()


async def test_counting_seconds():
    began = anyio.current_time()
    await turns(50)
    assert round(anyio.current_time() - began) == 0


async def test_patient():
    with anyio.fail_after(60):
        await anyio.sleep(0.05)
"""


@pytest.mark.slow
def test_who_is_in_a_hurry_is_found(tmp_path):
    """On both loops, and it is said in which turns the clocks have jumped."""
    (tmp_path / "test_some.py").write_text(TESTS, "utf-8")
    done = run_pytest(tmp_path, "-p", "support.stalls", "-p", "orbit_net.testing.pytest", "-p", "anyio")
    assert re.findall(r"^FAILED \S+::(\S+)", done.stdout, re.MULTILINE) == [
        "test_hurried[asyncio]",
        "test_hurried[trio]",
        "test_counting_seconds[asyncio]",
        "test_counting_seconds[trio]",
    ], done.stdout + done.stderr
    assert "4 failed, 4 passed" in done.stdout
    assert done.stdout.count("in the turns [") == 4
