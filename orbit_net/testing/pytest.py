"""Fixtures for pytest, in whichever event loop runs the test (docs/grpc/testing.md).

They need no import, and work in async tests under anyio's plugin, pytest-asyncio and pytest-trio::

    async def test_greeting(channel_for):
        stub = GreeterStub(await channel_for([Greeter()]))
        assert (await stub.say(Hello(name="Ada"))).text == "Hello, Ada"

pytest loads this plugin in every run, so it defers all slow imports, and never replaces another plugin's fixture.
"""

from __future__ import annotations

from contextlib import AsyncExitStack, contextmanager
from functools import partial, wraps
from inspect import getattr_static, iscoroutinefunction, signature
from typing import TYPE_CHECKING, Any, Final

import pytest

from orbit_net import testing

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator

    from orbit_net._base.aio.lifecycle import Openable
    from orbit_net.client import Channel

    Opener = Callable[[Openable], Awaitable[Any]]

__all__ = ["actor_cluster", "channel_for", "server", "virtual_time"]

_ABSENT: Final = "absent"
"""What an option is without the plugin that adds it."""
_taken: Final[set[str]] = set()
"""The fixtures of the plugins that pytest loaded before this one."""


def __dir__() -> list[str]:
    """Hide the fixtures whose names are taken. They can still be imported.

    pytest finds fixtures with ``dir()``. The plugin that was loaded last wins, and there is no way to be loaded first.
    """
    hidden = _taken.intersection(__all__)
    needs_own_clock = "virtual_time" in hidden and "actor_cluster" not in hidden
    hidden.add("actor_cluster" if needs_own_clock else "_actor_cluster_with_own_clock")
    return [name for name in globals() if name not in hidden]


def _fixtures_of(plugin: object) -> Iterator[str]:
    """Yield the names of a plugin's own fixtures, without running its properties."""
    for attribute in dir(plugin):
        value: Any = getattr_static(plugin, attribute, None)
        if type(value) is not type(server) or value is globals().get(attribute):
            continue
        # Before pytest 8.4, a fixture is a plain function with a marker.
        definition = getattr(value, "_pytestfixturefunction", value)
        if not hasattr(definition, "name"):
            continue
        name = definition.name or attribute
        if name not in signature(value).parameters:  # else it extends the fixture that it overrides, which may be ours
            yield name


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Record the fixtures of earlier plugins, and turn off pytest's assertion rewriting for orbit_net.

    Rewriting applies to every package with a plugin. Without a bytecode cache, as in many containers, it costs half a
    second per run.
    """
    _taken.clear()
    for name, plugin in pluginmanager.list_name_plugin():
        if not name.endswith("conftest.py"):  # its fixtures apply only to its folder
            _taken.update(_fixtures_of(plugin))
    marked: set[str] = getattr(getattr(pluginmanager, "rewrite_hook", None), "_must_rewrite", set())
    marked.discard("orbit_net")


@pytest.fixture
def channel_for(_orbit_net_opener: Opener) -> Callable[..., Awaitable[Channel]]:
    """Provide ``await channel_for(services)``, which returns a channel to a new in-memory server.

    It takes the arguments of :class:`orbit_net.testing.ChannelFor`. Both are closed after the test.
    """

    async def open_channel(services: Collection[Any], *args: Any, **options: Any) -> Channel:
        channel: Channel = await _orbit_net_opener(testing.ChannelFor(services, *args, **options))
        return channel

    return open_channel


@pytest.fixture
def server(_orbit_net_opener: Opener) -> Callable[..., Awaitable[str]]:
    """Provide ``await server(services)``, which starts a server on a free loopback port and returns its target.

    It takes the arguments of :class:`orbit_net.server.Server`. The server is closed after the test.
    """

    async def serve(services: Collection[Any], **options: Any) -> str:
        from orbit_net.server import Server  # noqa: PLC0415 - see above

        opened: Server = await _orbit_net_opener(Server(services, **options))
        [target] = await opened.listen("127.0.0.1:0")
        return target

    return serve


@pytest.fixture
def actor_cluster(_orbit_net_opener: Opener, virtual_time: None) -> Callable[..., Awaitable[testing.ActorCluster]]:
    """Provide ``await actor_cluster(*classes)``, which runs actors in memory. The test runs in virtual time.

    The result has ``actor(cls, key)`` for proxies and ``await restart(*classes, downtime=0)``, which keeps only the
    stored state, and deploys ``classes`` over it if any are given. The options are ``factories``, a dict from class to
    factory, and ``settings``. With ``group=True``, it runs them as an ``EmbeddedNode`` does, and takes no
    ``settings``. It is closed after the test.
    """
    return partial(_open_cluster, _orbit_net_opener)


@pytest.fixture
def virtual_time(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run the test in virtual time: whenever all its tasks are waiting, the clock jumps to the next timer.

    Fixtures are set up and torn down in real time.
    """
    with _in_virtual_time(request):
        yield


@pytest.fixture(name="actor_cluster")
def _actor_cluster_with_own_clock(_orbit_net_opener: Opener, request: pytest.FixtureRequest) -> Iterator[Any]:
    """Provide ``await actor_cluster(*classes)`` in a project whose ``virtual_time`` is that of another plugin."""
    with _in_virtual_time(request):
        yield partial(_open_cluster, _orbit_net_opener)


async def _open_cluster(opener: Opener, /, *classes: type, group: bool = False, **options: Any) -> Any:
    for given in classes:
        if not isinstance(given, type):
            raise TypeError(
                f"actor_cluster() takes actor classes, not a {type(given).__name__}: for a list or a dict, write "
                "actor_cluster(*ACTORS), and pass a dict as factories= too"
            )
    return await opener((testing.ActorGroup if group else testing.ActorCluster)(classes, **options))


@contextmanager
def _in_virtual_time(request: pytest.FixtureRequest) -> Iterator[None]:
    test = request.node.obj
    where, name = (test.hypothesis, "inner_test") if hasattr(test, "hypothesis") else (request.node, "obj")
    test = getattr(where, name)
    if not iscoroutinefunction(test):
        pytest.fail("virtual_time is for async tests: it moves the clock of their event loop", pytrace=False)

    @wraps(test)
    async def timed(*args: Any, **kwargs: Any) -> None:
        async with testing.virtual_time():
            await test(*args, **kwargs)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(where, name, timed)
        yield


@pytest.fixture
def _orbit_net_opener(request: pytest.FixtureRequest) -> Opener:
    """Return a function that opens an object and closes it after the test and its fixtures."""
    test = request.node
    if test.get_closest_marker("asyncio") and request.config.getoption("asyncio_mode", _ABSENT) is not _ABSENT:
        return partial(_open_in_this_loop, test)
    if "anyio_backend" in request.fixturenames or test.get_closest_marker("trio"):
        # Not an argument, for pytest-asyncio has async fixtures in loops of their own, or not at all. What pytest-trio
        # gives here is a promise; it keeps it for those that have this fixture as an argument.
        opener: Opener = request.getfixturevalue("_orbit_net_stack")
        return opener
    return partial(_open_in_this_loop, test)


@pytest.fixture
async def _orbit_net_stack() -> AsyncIterator[Opener]:
    """Close in the runner's own task: when a fixture is torn down, anyio and trio run nothing else."""
    async with AsyncExitStack() as stack:

        async def open_until_the_end(life: Openable) -> Any:
            stack.push_async_callback(life.aclose)
            return await life.open()

        yield open_until_the_end


async def _open_in_this_loop(test: pytest.Item, life: Openable) -> Any:
    """Open in the asyncio loop that runs now, whatever its scope, and close there.

    What is added to a test while it runs is ended first; so the loop is still there, and so are the fixtures that were
    set up before, but not those that use this one.
    """
    from orbit_net._base.aio.backend import running_loop  # noqa: PLC0415 - see above

    loop = running_loop()
    if not hasattr(loop, "run_until_complete"):
        pytest.fail("only pytest-trio and anyio's plugin can close this after a test of trio: mark the test so")

    def close() -> None:
        if not loop.is_closed():
            loop.run_until_complete(life.aclose())

    test.addfinalizer(close)
    return await life.open()
