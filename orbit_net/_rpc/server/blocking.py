"""Runs service methods that are not ``async def``, either in a thread or on the event loop.

Some plain ``def`` handlers are really async code, for example because they return a coroutine. The server runs a
``def`` on the event loop if it has any of these signs:

- It wraps an ``async def``.
- Its return annotation is an async type, such as ``Awaitable`` or ``AsyncIterator``.
- It implements a method with a streaming response, and nothing marks it as synchronous. A ``yield`` would do so, as
  would a synchronous return annotation such as ``Iterator`` or ``list``. Without either, the server assumes that the
  ``def`` returns an async iterator.

Any other ``def`` starts in a thread, and stays there once it has returned a plain result. If it first fails there for
lack of an event loop, the server moves the method to the event loop. It repeats the calls that have failed so, with a
warning, so their earlier lines run twice. On the loop, a call deadlocks if it blocks on work that needs the loop. If
the method then blocks the loop, the server moves it back to threads. If it fails there again, it moves to the loop for
good.

When a call is cancelled or its deadline passes, the call ends immediately. A handler that is still queued never starts.
A running handler gets ``GRPCError`` when it next reads a request. A running generator is closed at its next ``yield``.
A generator pauses while its client is slow.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Generator, Iterable, Iterator
from functools import partial
from inspect import isasyncgen, isasyncgenfunction, isawaitable, iscoroutinefunction, isgeneratorfunction, unwrap
from time import perf_counter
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

_log: Final = logging.getLogger("orbit_net.server")

_ASYNC_TYPE: Final = re.compile(
    r"\b(Awaitable|Coroutine|Async(Iter(ator|able)?(?![a-z])|Gen(erator)?(?![a-z])))|\b(Future|Task)\[|asyncio\."
).search
"""Return annotations of async results. A bare ``Task`` or ``AsyncGenerateResponse`` is more likely a message."""
_BLOCKING_TYPE: Final = re.compile(r"\b(Iterator|Iterable|Generator|Sequence|list)\b").search
_NO_LOOP: Final = re.compile(r"no (running|current) event loop|async(hronous)? (context|event loop)").search
"""The errors of asyncio, trio, anyio and sniffio for a call outside their event loop."""
_LOOP_IN_USE: Final = re.compile(r"loop is already running|from a running event loop|call it from a thread").search
"""The errors of asyncio's ``run_until_complete`` and ``run``, and of ``trio.from_thread``, inside an event loop."""
_STALL: Final = 0.02
"""Seconds on the event loop that show a method to be blocking code. A wait for the GIL or a CPU is usually shorter."""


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

    Either result is handled wherever the method ran. Its definition gives only a guess of where it belongs. The first
    of these events decides that, for all later calls:

    - It is marked as :func:`blocking`, or it returns a plain result in a thread: it runs in a thread.
    - It looks like async code, and returns an async result: it runs on the loop.
    - It fails in a thread for lack of an event loop: it runs on the loop. The failed call is repeated there, with a
      warning. That is how ``return loop.run_in_executor(...)`` keeps working.

    Until then, the guess follows the latest result.

    A decision for the loop may rest on an untypical call, such as one that initialises a library. So a method that
    then stalls the loop, or fails because it cannot block there, gets one trial in threads. The trial lasts until the
    method needs the loop again, which repeats that call too. Slow work before the first failure does not count as a
    stall, because a trial would do that work twice.
    """

    __slots__ = (
        "_blocks",
        "_client_streaming",
        "_has_had_trial",
        "_is_decided",
        "_looks_async",
        "_method",
        "_server_streaming",
        "_stall",
        "_was_async",
    )

    def __init__(self, method: Callable[[Any], Any], cardinality: Cardinality) -> None:
        self._method = method
        self._client_streaming, self._server_streaming = cardinality.value
        self._blocks = _blocks(method, streams_responses=self._server_streaming)
        self._looks_async = not self._blocks
        self._is_decided: bool = getattr(method, "__orbit_blocking__", False)
        self._has_had_trial = False
        self._stall = _STALL
        self._was_async = False

    async def handle(self, stream: ServerStream[Any, Any]) -> None:
        """Call the method and send its responses."""
        # A single request is awaited here, so that a slow client holds no thread.
        argument = stream if self._client_streaming else await stream.recv_message()
        result: Any = _NOT_CALLED
        if self._blocks:
            thread = HandlerThread(stream)
            result = await thread.run(partial(self._call, thread, stream, argument))
        if result is _NOT_CALLED:
            result = self._call_on_loop(argument)
        elif result is _NEEDS_LOOP:
            result = self._repeat(stream, argument)
        if not self._is_decided:
            self._blocks = not _is_async(result)
            self._is_decided = self._looks_async and not self._blocks
        if not self._server_streaming:
            await stream.send_message(await result if isawaitable(result) else result)
        elif result is _SENT:
            return
        elif hasattr(result, "__aiter__"):
            await send_all(stream, result)
        elif isawaitable(result):
            await (result if self._client_streaming else send_result(stream, result))
        elif isinstance(result, Iterator):
            thread = HandlerThread(stream)
            await thread.run(partial(_send_each, thread, stream, result))
        else:
            raise _not_a_stream(stream)

    def _decide(self, *, blocks: bool) -> None:
        if not self._is_decided:
            self._is_decided = True
            self._blocks = blocks

    def _start_trial(self) -> None:
        if self._is_decided and not (self._blocks or self._has_had_trial):
            self._has_had_trial = True
            self._blocks = True

    def _call_on_loop(self, argument: object) -> object:
        started = perf_counter()
        try:
            result = self._method(argument)
        except Exception as error:
            if not self._was_async and (_needs_thread(error) or perf_counter() - started > self._stall):
                self._start_trial()
            raise
        self._was_async = _is_async(result)
        if perf_counter() - started > self._stall and not self._was_async:
            self._start_trial()
        return result

    def _repeat(self, stream: ServerStream[Any, Any], argument: object) -> object:
        """Call the method on the event loop, after it has failed in a thread."""
        _log.warning(
            "the handler of %s needs an event loop and failed in a thread, so it runs twice for this call, and moves "
            "to the event loop; make it 'async def', or mark it @blocking to keep it in a thread",
            stream.method,
        )
        try:
            return self._call_on_loop(argument)
        except RuntimeError as error:
            if _NO_LOOP(str(error)) or _LOOP_IN_USE(str(error)):
                self._blocks = True  # this loop is of no use to it, and its other calls may block
                self._has_had_trial = False
            raise

    def _call(self, thread: HandlerThread, stream: ServerStream[Any, Any], argument: object) -> object:
        if self._is_decided and not self._blocks:  # decided while this call waited for its thread
            return _NOT_CALLED
        is_in_trial = self._has_had_trial
        started = perf_counter()
        try:
            result = self._method(argument)
        except RuntimeError as error:
            if not _NO_LOOP(str(error)):
                raise
            # Only blocking code can read requests here, and a second run would miss them.
            has_read = self._client_streaming and stream._call_state.received > 0
            self._decide(blocks=has_read)
            if self._has_had_trial and not has_read:
                if not is_in_trial:  # it began with the first call, so it says nothing about later ones
                    return _NEEDS_LOOP
                self._blocks = False
            if self._blocks or has_read:
                raise
            self._stall = _STALL + 2 * (perf_counter() - started)  # twice, because the time of that work varies
            return _NEEDS_LOOP
        if not self._is_decided and not _is_async(result):
            self._decide(blocks=True)
        if self._server_streaming and _is_responses(result):
            _send_each(thread, stream, result)
            return _SENT
        return result


_SENT: Final = object()
_NEEDS_LOOP: Final = object()
_NOT_CALLED: Final = object()


def _needs_thread(error: Exception) -> bool:
    if isinstance(error, ConfigurationError):  # from a blocking stub on the loop of the server that it calls
        return True
    return isinstance(error, RuntimeError) and bool(_LOOP_IN_USE(str(error)))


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


def _not_a_stream(stream: ServerStream[Any, Any]) -> TypeError:
    return TypeError(
        f"{stream.method} has a streaming response: its method must use 'yield', "
        "or be async and await current_call().send_message()"
    )
