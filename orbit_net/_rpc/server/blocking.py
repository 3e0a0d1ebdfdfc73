"""Runs service methods that are not ``async def``, either in a thread or on the event loop.

A method that is or wraps an ``async def`` runs on the loop, unless it is marked as :func:`blocking`. Any other runs in
a thread. Each call runs its method once. A returned awaitable is awaited on the loop, and an async iterator is iterated
there.

When a call is cancelled or its deadline passes, the call ends immediately. A handler that is still queued never starts.
A running handler gets ``GRPCError`` when it next reads a request. A running generator is closed at its next ``yield``.
A generator pauses while its client is slow.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from contextvars import copy_context
from functools import partial
from inspect import isasyncgen, isasyncgenfunction, isawaitable, iscoroutinefunction, unwrap
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar, overload

import anyio

from orbit_net._base.aio.user_errors import close_iterator
from orbit_net._rpc.server.threads import HandlerThread
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from contextvars import Context, ContextVar
    from types import CoroutineType

    from grpclib.const import Cardinality

    from orbit_net._rpc.server.call import ServerStream

    Assignments = list[tuple[ContextVar[Any], Any]]

Arguments = ParamSpec("Arguments")
Owner = TypeVar("Owner")
Request = TypeVar("Request")
Reply = TypeVar("Reply")

_SENT: Final = object()
"""The result of a call whose thread has sent the responses."""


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

    Without the mark, a ``def`` runs in a thread unless it wraps an ``async def``. The decorator also makes type
    checkers accept a plain ``def`` as an override of the generated base class's async method. The function is not
    wrapped, so a direct call still blocks.
    """
    if _is_async_def(method):
        raise ConfigurationError(f"@blocking applies to a plain 'def', and {method.__qualname__} is async")
    method.__orbit_blocking__ = True
    return method


def _is_async_def(function: Any) -> bool:
    return iscoroutinefunction(function) or isasyncgenfunction(function)


def _runs_on_loop(method: Any) -> bool:
    """Return whether a method is an ``async def``, or a decorator, partial or callable object around one."""
    method = unwrap(method, stop=lambda function: _is_marked(function) or _is_async_def(function))
    if _is_marked(method):
        return False
    if isinstance(method, partial):
        return _runs_on_loop(method.func)
    return _is_async_def(method) or _is_async_def(type(method).__call__)


def _is_marked(function: Any) -> bool:
    return getattr(function, "__orbit_blocking__", False)


class PlainMethod:
    """The handler of a method that may block, or may return an awaitable or an async iterator."""

    __slots__ = ("_client_streaming", "_method", "_on_loop", "_server_streaming")

    def __init__(self, method: Callable[[Any], Any], cardinality: Cardinality) -> None:
        self._method = method
        self._client_streaming, self._server_streaming = cardinality.value
        self._on_loop = _runs_on_loop(method)

    async def handle(self, stream: ServerStream[Any, Any]) -> None:
        """Call the method and send its responses."""
        # A single request is awaited here, so that a slow client holds no thread.
        argument = stream if self._client_streaming else await stream.recv_message()
        if self._on_loop:
            result = self._method(argument)
        else:
            thread = HandlerThread(stream)
            result, assigned = await thread.run(partial(self._call_in_thread, thread, stream, argument))
            for variable, value in assigned:
                variable.set(value)
        if not self._server_streaming:
            await stream.send_message(await result if isawaitable(result) else result)
        elif result is _SENT:
            return
        elif hasattr(result, "__aiter__"):
            await send_all(stream, result)
        elif isawaitable(result):
            await (converse if self._client_streaming else send_result)(stream, result)
        elif isinstance(result, Iterator):
            thread = HandlerThread(stream)
            await thread.run(partial(_send_each, thread, stream, result))
        else:
            raise _not_a_stream(stream)

    def _call_in_thread(
        self, thread: HandlerThread, stream: ServerStream[Any, Any], argument: object
    ) -> tuple[Any, Assignments]:
        """Return the method's result, and the context variables that it has set for the part that runs on the loop."""
        before = copy_context()
        try:
            result = self._method(argument)
            if self._server_streaming and _is_responses(result):
                _send_each(thread, stream, result)
                return _SENT, []
        except (RuntimeError, ConfigurationError) as error:  # what event loops and channels raise in another thread
            error.add_note(f"{stream.method} runs in a thread. If it needs the event loop, make it 'async def'.")
            raise
        return result, _assigned_since(before) if _is_async(result) else []


def _assigned_since(before: Context) -> Assignments:
    now = copy_context().items()
    return [(variable, value) for variable, value in now if variable not in before or before[variable] is not value]


def _is_async(result: object) -> bool:
    return isawaitable(result) or hasattr(result, "__aiter__")


def _is_responses(result: object) -> bool:
    """Return whether ``result`` is a blocking iterable of messages. Futures and call streams are iterable too."""
    return isinstance(result, Iterable) and not (isinstance(result, str | bytes) or _is_async(result))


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
    await stream._call_state.wait_for_room()  # a generator is paused until there is room for its next message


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
                state = stream._call_state
                if state.senders is not None:
                    await state.wait_for_room()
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


async def converse(stream: ServerStream[Any, Any], conversation: Awaitable[object]) -> None:
    """Await a bidirectional method. Raises :class:`TypeError` if it returns a generator, which would never run."""
    if isasyncgen(await conversation):
        raise _not_a_stream(stream)


def _not_a_stream(stream: ServerStream[Any, Any]) -> TypeError:
    return TypeError(
        f"{stream.method} has a streaming response: its method must use 'yield', "
        "or be async and await current_call().send_message()"
    )
