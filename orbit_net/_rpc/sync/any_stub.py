"""Stubs whose methods are coroutines, for code that blocks: without types, for those that were generated elsewhere."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sized
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, Any

from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.client.call import ClientStream as AsyncStream
from orbit_net._rpc.sync.channel import Channel
from orbit_net._rpc.sync.client_stream import ClientStream
from orbit_net._rpc.sync.request_queue import RequestThread

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._rpc.sync.loop_thread import LoopThread


def blocking(stub: Callable[..., Any], channel: Channel, **options: Any) -> Any:
    """Return an object with the methods of the class ``stub``, which block; ``options`` are for the class.

    It is for stubs of betterproto2's and betterproto's compilers and of grpclib's plugin; our own compiler writes
    classes that have types beside each ``services.py``. A method that gives a stream gives an iterator here.

    Example::

        greeter = blocking(GreeterStub, channel)
        print(greeter.say(Hello(name="Ada")).text)
    """
    if not isinstance(channel, Channel):
        raise invalid_argument("channel", channel, "a Channel of orbit_net.sync")
    return _AnyStub(partial(stub, **options), channel)


class _AnyStub:
    __slots__ = ("_channel", "_make")

    def __init__(self, make: Callable[..., Any], channel: Channel) -> None:
        self._make = make
        self._channel = channel

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return partial(self._invoke, name)

    def _invoke(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        thread, channel = self._channel.at_home()

        def seen(value: Any) -> Any:
            # What has a length is there already; any other iterable may block, and must not do so in the loop.
            there = isinstance(value, Sized) or not isinstance(value, Iterable)
            return value if there else RequestThread(thread, value)

        async def call() -> Any:
            method = getattr(self._make(channel), name)
            result = method(*map(seen, args), **{key: seen(value) for key, value in kwargs.items()})
            return await result if isawaitable(result) else result

        result = thread.run(call)
        if isinstance(result, AsyncStream):
            return ClientStream(thread, result, self._channel)
        return _replies(thread, result, self._channel) if isinstance(result, AsyncIterator) else result


def _replies(thread: LoopThread, source: Any, channel: Channel) -> Iterator[Any]:
    """Yield the replies of a call; ``channel`` is kept as long as it is asked for them."""
    try:
        while True:
            message = thread.run(_next, source)
            if message is _END:
                return
            yield message
    finally:
        thread.dismiss(source)


_END = object()


async def _next(source: AsyncIterator[Any]) -> Any:
    return await anext(source, _END)
