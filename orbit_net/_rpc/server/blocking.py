"""Runs service methods that are not ``async def``, either in a thread or on the event loop."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterable, Iterator
from functools import partial
from inspect import isasyncgen, isasyncgenfunction, isawaitable, iscoroutinefunction, isgeneratorfunction, unwrap
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar, overload

import anyio

from orbit_net._base.aio.user_errors import close_iterator
from orbit_net._rpc.server.threads import HandlerThread
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from types import CoroutineType

    from grpclib.const import Cardinality

    from orbit_net._rpc.server.call import ServerStream

Arguments = ParamSpec("Arguments")
Owner = TypeVar("Owner")
Request = TypeVar("Request")
Reply = TypeVar("Reply")

_ASYNC_TYPE: Final = re.compile(r"\b(Awaitable|Coroutine|Async(Iter|Gen))|\b(Future|Task)\[|asyncio\.").search
"""Return annotations of async results. A bare ``Task`` is more likely a message."""
_BLOCKING_TYPE: Final = re.compile(r"\b(Iterator|Iterable|Generator|Sequence|list)\b").search
_NO_LOOP: Final = re.compile(r"no (running|current) event loop|async(hronous)? (context|event loop)").search
"""The errors of asyncio, trio, anyio and sniffio for a call outside their event loop."""


@overload
def blocking(  # type: ignore[overload-overlap]
    method: Callable[[Owner, Iterator[Request]], Iterator[Reply]], /
) -> Callable[..., AsyncIterator[Reply]]: ...
@overload
def blocking(
    method: Callable[[Owner, Iterator[Request]], Reply], /
) -> Callable[..., CoroutineType[Any, Any, Reply]]: ...
@overload
def blocking(  # type: ignore[overload-overlap]
    method: Callable[Arguments, Iterator[Reply]], /
) -> Callable[Arguments, AsyncIterator[Reply]]: ...
@overload
def blocking(method: Callable[Arguments, Reply], /) -> Callable[Arguments, CoroutineType[Any, Any, Reply]]: ...
def blocking(method: Any, /) -> Any:
    """Mark a ``def`` method of a service as blocking, so that it always runs in a thread.

    The server detects most blocking methods without this decorator. It also makes type checkers accept a plain ``def``
    as an override of the generated base class's async method. The function is not wrapped, so a direct call still
    blocks.
    """
    if iscoroutinefunction(method) or isasyncgenfunction(method):
        raise ConfigurationError(f"@blocking applies to a plain 'def', and {method.__qualname__} is async")
    method.__orbit_blocking__ = True
    return method


def _blocks(method: Any, *, streams_responses: bool) -> bool:
    """Return whether a method that is not ``async def`` needs a thread, as far as its definition shows."""
    if getattr(method, "__orbit_blocking__", False):
        return True
    # A decorator's wrapper or a callable object may hide an async function.
    for function in (method, unwrap(method), type(method).__call__):
        if iscoroutinefunction(function) or isasyncgenfunction(function):
            return False
        if isgeneratorfunction(function):
            return True
    try:
        returns = str(method.__annotations__["return"])
    except (AttributeError, KeyError, NameError):
        returns = ""
    # A plain function that returns an async iterator is how generated bases declare streaming methods.
    return not _ASYNC_TYPE(returns) and (not streams_responses or _BLOCKING_TYPE(returns) is not None)


class PlainMethod:
    """The handler of a method that may block, or may return an awaitable or an async iterator.

    Either result is handled wherever the method ran. If it is not the expected one, later calls switch over.
    An unmarked method that fails in a thread for lack of an event loop is called again on the loop, unless it has
    succeeded in a thread before. That is how ``return loop.run_in_executor(...)`` keeps working.
    """

    __slots__ = ("_blocks", "_client_streaming", "_guessed", "_method", "_server_streaming")

    def __init__(self, method: Callable[[Any], Any], cardinality: Cardinality) -> None:
        self._method = method
        self._client_streaming, self._server_streaming = cardinality.value
        self._blocks = _blocks(method, streams_responses=self._server_streaming)
        self._guessed = not getattr(method, "__orbit_blocking__", False)

    async def handle(self, stream: ServerStream[Any, Any]) -> None:
        """Call the method and send its responses."""
        # A single request is awaited here, so that a slow client holds no thread.
        argument = stream if self._client_streaming else await stream.recv_message()
        result: Any = _NEEDS_LOOP
        if self._blocks:
            thread = HandlerThread(stream)
            result = await thread.run(partial(self._call, thread, stream, argument))
        if result is _NEEDS_LOOP:
            result = self._method(argument)
        if not self._server_streaming:
            self._blocks = not isawaitable(result)
            await stream.send_message(result if self._blocks else await result)
        elif result is _SENT:
            return
        elif hasattr(result, "__aiter__"):
            self._blocks = False
            await send_all(stream, result)
        elif isawaitable(result):
            self._blocks = False
            await (result if self._client_streaming else send_result(stream, result))
        elif isinstance(result, Iterator):
            self._blocks = True
            thread = HandlerThread(stream)
            await thread.run(partial(_send_each, thread, stream, result))
        else:
            raise _not_a_stream(stream)

    def _call(self, thread: HandlerThread, stream: ServerStream[Any, Any], argument: object) -> object:
        try:
            result = self._method(argument)
        except RuntimeError as error:
            if self._guessed and _NO_LOOP(str(error)):
                return _NEEDS_LOOP
            raise
        if not isawaitable(result):
            self._guessed = False
        if self._server_streaming and _is_responses(result):
            _send_each(thread, stream, result)
            return _SENT
        return result


_SENT: Final = object()
_NEEDS_LOOP: Final = object()


def _is_responses(result: object) -> bool:
    """Return whether ``result`` is a blocking iterable of messages. Futures and call streams are iterable too."""
    return isinstance(result, Iterable) and not (
        isinstance(result, str | bytes) or hasattr(result, "__aiter__") or isawaitable(result)
    )


def _send_each(thread: HandlerThread, stream: ServerStream[Any, Any], replies: Iterable[Any]) -> None:
    """Send what an iterable yields, and close a generator in this thread whatever happens."""
    try:
        for reply in replies:
            thread.send(_send_and_wait, stream, reply)
    finally:
        if isinstance(replies, Generator):
            replies.close()


async def _send_and_wait(stream: ServerStream[Any, Any], reply: object) -> None:
    await stream.send_message(reply)
    await stream._wait_for_room()  # noqa: SLF001 - a generator is paused until there is room for its next message


async def send_all(stream: ServerStream[Any, Any], replies: Any) -> None:
    """Send what an async iterable yields, and close a generator in this task whatever happens.

    A generator may hold a timeout or a task group around its ``yield`` (PEP 789). If that cancels the sending, the
    cancellation is raised at the ``yield``, as if the generator had awaited the send itself.
    """
    try:
        iterator = aiter(replies)
        step = anext(iterator)
        while True:
            try:
                reply = await step
            except StopAsyncIteration:
                return
            try:
                await stream.send_message(reply)
                del reply  # do not keep the message alive during backpressure
                if stream._senders is not None:  # noqa: SLF001
                    await stream._wait_for_room()  # noqa: SLF001
            except anyio.get_cancelled_exc_class() as cancellation:
                if stream.cancelled or not isasyncgen(iterator):
                    raise
                step = iterator.athrow(cancellation)
            else:
                step = anext(iterator)
    finally:
        step = None  # it may hold an exception, whose traceback refers to this frame
        await close_iterator(replies, f"the generator of {stream.method}")


async def send_result(stream: ServerStream[Any, Any], sending: Awaitable[object]) -> None:
    """Await a method that sends its responses itself. Raises :class:`TypeError` if it returns one instead."""
    if await sending is not None:
        raise _not_a_stream(stream)


def _not_a_stream(stream: ServerStream[Any, Any]) -> TypeError:
    return TypeError(
        f"{stream.method} has a streaming response: its method must use 'yield', "
        "or be async and await current_call().send_message()"
    )
