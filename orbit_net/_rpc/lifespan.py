"""Opens and closes channels and servers with a web application. Public as :mod:`orbit_net.frameworks`."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio

from orbit_net._base.aio.lifecycle import Openable, exit_block
from orbit_net._base.validation import invalid_argument

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, MutableMapping
    from contextlib import AbstractAsyncContextManager

    Life: TypeAlias = Openable | Callable[[], Openable]
    Application: TypeAlias = Callable[[Any, Any, Any], Awaitable[None]]
    Send: TypeAlias = Callable[[MutableMapping[str, Any]], Awaitable[None]]


_MAX_DRAIN: Final = 60.0
"""Seconds after which a drain is abandoned. A server's ends after 30, but a node waits for its actors."""


def lifespan(*lives: Life, **named: Life) -> Callable[[Any], AbstractAsyncContextManager[Any]]:
    """Return a Starlette or FastAPI lifespan that opens the given channels or servers.

    A channel or server passed as a keyword argument is available under that name in ``request.state``.

    Example::

        app = FastAPI(lifespan=lifespan(channel))
    """
    _check([*lives, *named.values()])

    @asynccontextmanager
    async def context(_: Any) -> AsyncIterator[dict[str, Any] | None]:
        async with _opened([*lives, *named.values()]) as opened:
            # Yielding any state, even an empty one, fails on ASGI servers without state support.
            yield dict(zip(named, opened[len(lives) :], strict=True)) or None

    return context


def cleanup_ctx(*lives: Life) -> Callable[[Any], AsyncIterator[None]]:
    """Return an aiohttp cleanup context that opens and closes the given channels, servers or nodes.

    Example::

        app.cleanup_ctx.append(cleanup_ctx(channel))
    """
    _check(lives)

    async def context(_: Any) -> AsyncIterator[None]:
        async with _opened(lives):
            yield

    return context


def with_lifespan(application: Application, *lives: Life) -> Application:
    """Wrap an ASGI application without lifespan support, such as Django's, to open the given channels or servers.

    Example::

        application = with_lifespan(get_asgi_application(), channel)
    """
    _check(lives)

    async def call(scope: Any, receive: Callable[[], Awaitable[Any]], send: Send) -> None:
        if scope["type"] != "lifespan":
            await application(scope, receive, send)
            return
        phase = "startup"
        try:
            await receive()
            async with _opened(lives):
                await send({"type": "lifespan.startup.complete"})
                phase = "shutdown"
                await receive()
        except Exception as error:
            await send({"type": f"lifespan.{phase}.failed", "message": str(error)})
            raise
        await send({"type": "lifespan.shutdown.complete"})

    return call


def _check(lives: Iterable[Any]) -> None:
    for life in lives:
        if not (isinstance(life, Openable) or callable(life)):
            raise invalid_argument(
                "a lifespan resource", life, "a channel, a server or a node, or a function that creates one"
            )


@asynccontextmanager
async def _opened(lives: Iterable[Life]) -> AsyncIterator[list[Any]]:
    opened = []
    async with AsyncExitStack() as stack:
        for life in lives:
            made = life if isinstance(life, Openable) else life()
            opened.append(await made.open())
            stack.push_async_exit(partial(_close, made))
            if hasattr(made, "drain"):
                await stack.enter_async_context(_draining(made.drain))
        yield opened


async def _close(life: Openable, _kind: object, error: BaseException | None, _trace: object) -> None:
    await exit_block(life.aclose(), error)


@asynccontextmanager
async def _draining(drain: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Drain when the block ends, unless it ends with an exception or a cancellation."""
    yield
    with anyio.move_on_after(_MAX_DRAIN):
        await drain()
