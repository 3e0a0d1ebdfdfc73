"""Every life in a fixture, whoever runs the tests; ``test_plugin.py`` has them run."""

import anyio
import pytest

from support.loops import LOOPS
from support.resources import LIVES


@pytest.fixture(params=LOOPS)
def anyio_backend(request):
    """The event loops of anyio's plugin; the others have their own."""
    return request.param


def scope_of_loop(fixture_name, config):
    """As long as the event loop lives, where that is a setting."""
    try:
        return config.getini("asyncio_default_fixture_loop_scope")
    except ValueError:
        return "function"


def background():
    """How many tasks there are."""
    return len(anyio.get_running_tasks())


@pytest.fixture(params=LIVES, scope=scope_of_loop)
async def life(request):
    """One that is entered before a test and left after it, in other tasks than that."""
    before = background()
    async with LIVES[request.param]() as opened:
        yield opened
    assert background() <= before


async def test_resource_opened_by_a_fixture_is_available_to_the_test(life):
    """It is there."""
    assert life is not None
    await anyio.lowlevel.checkpoint()


@pytest.fixture(params=LIVES, scope=scope_of_loop)
async def crossed(request):
    """Two that were opened without a block, of which the first is closed first."""
    first, second = LIVES[request.param](), LIVES[request.param]()
    await first.open()
    await second.open()
    yield
    await first.aclose()
    await second.aclose()


async def test_one_fixture_can_open_and_close_two_resources(crossed):
    """They do not mind."""
