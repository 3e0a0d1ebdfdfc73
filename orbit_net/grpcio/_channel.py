"""The blocking channel, its multi-callables and its calls.

Calls run on the event loop of :mod:`orbit_net.sync`. Application code never runs on that loop: serializers run in the
calling thread, a request iterator in a thread of its own, and callbacks in a thread of the channel.
"""

from __future__ import annotations

import logging
from collections import deque
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

import anyio
from grpclib.const import Cardinality

from orbit_net import sync
from orbit_net._base.fork import reset_in_child
from orbit_net._base.on_drop import Disarmed, OnDrop
from orbit_net._rpc.sync.collector import collect_here_if_due
from orbit_net._rpc.sync.loop_bound import LoopBound
from orbit_net._rpc.sync.loops import current_threads
from orbit_net._rpc.sync.operation import Operation
from orbit_net._rpc.sync.request_queue import RequestThread
from orbit_net.client import Connectivity
from orbit_net.errors import ConfigurationError
from orbit_net.grpcio import _interfaces as base
from orbit_net.grpcio import _signatures
from orbit_net.grpcio._common import describe, from_native
from orbit_net.grpcio._credentials import Security, security_of
from orbit_net.grpcio._exchange import CANCELLED, UNSERIALIZABLE, Ending, Exchange, Method
from orbit_net.grpcio._grpcio_metadata import __version__
from orbit_net.grpcio._options import channel_factory
from orbit_net.grpcio._types import ChannelConnectivity, FutureCancelledError, FutureTimeoutError, RpcError, StatusCode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from threading import Lock
    from types import TracebackType

    from orbit_net import client
    from orbit_net._rpc.sync.loop_thread import LoopThread
    from orbit_net.grpcio._exchange import Payload
    from orbit_net.grpcio._types import ChannelCredentials, Compression
    from orbit_net.grpcio._typing import ChannelArgumentType, DeserializingFunction, MetadataType, SerializingFunction

_log = logging.getLogger("orbit_net.grpcio")

_USER_AGENT: Final = f"grpc-python/{__version__}"
_CLOSED: Final = Ending(StatusCode.CANCELLED, "Channel closed!")
_COLLECTED: Final = Ending(StatusCode.CANCELLED, "Cancelled upon garbage collection!")
_ITERATOR_FAILED: Final = Ending(StatusCode.UNKNOWN, "Exception iterating requests!")
_OVERDUE: Final = Ending(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", "the event loop was blocked")
_LOOP_DELAY: Final = 2.0
"""Seconds after a deadline within which the loop has ended the call, unless it is blocked."""
_CALLBACK_SECONDS: Final = 0.25
"""The longest time that the reader of a failed stream waits for the call's done callbacks."""
_SCHEMES = ("dns:", "ipv4:", "ipv6:", "unix:", "unix-abstract:")


class Target(str):
    """A channel's target. Calling it returns the target's URI as bytes, like grpcio's ``target()``."""

    __slots__ = ()

    def __call__(self) -> bytes:
        return (self if self.startswith(_SCHEMES) or "://" in self else f"dns:///{self}").encode()


class CoreChannel(sync.Channel):
    """A blocking channel that is also grpcio's ``channel._channel`` and ``multicallable._channel``."""

    @property
    def _channel(self) -> Self:
        return self

    @property
    def target(self) -> Target:
        return Target(super().target)

    def check_connectivity_state(self, try_to_connect: bool) -> int:
        """Return the number of the connectivity state. Raises :class:`ValueError` if the channel is closed."""
        state = self.at_home()[1].state
        if try_to_connect and state is Connectivity.IDLE:
            self.connect()
        number: int = ChannelConnectivity[state.name].value[0]
        return number


class _Callbacks:
    """Runs callbacks in order, in a daemon thread that exists while there are any."""

    def __init__(self) -> None:
        self._reset()
        reset_in_child(self, _Callbacks._reset)

    def _reset(self) -> None:
        self._queue: deque[Callable[[], object]] = deque()
        self._idle = [True]  # a token: list.pop() is atomic and, unlike a lock, safe in a signal handler

    def submit(self, callback: Callable[[], object]) -> None:
        self._queue.append(callback)
        if self._claim():
            try:
                current_threads().start(self._run)
            except RuntimeError:  # the program is exiting, or out of threads: the next callback tries again
                self._idle.append(True)

    def _claim(self) -> bool:
        try:
            return bool(self._queue) and self._idle.pop()
        except IndexError:
            return False

    def _run(self) -> None:
        while True:
            while self._queue:
                try:
                    self._queue.popleft()()
                except BaseException:  # noqa: BLE001 - application code
                    _log.exception("a callback of a call or channel failed")
            self._idle.append(True)
            if not self._claim():
                return


def _drain(queue: deque[Any]) -> Iterator[Any]:
    """Take the items of a queue that other threads may be draining too."""
    while queue:
        try:
            yield queue.popleft()
        except IndexError:
            return


class _Exchange(Exchange):
    """A call on the loop thread, for which other threads wait."""

    def start(self, request: Any) -> Self:
        """Start the call with its request or request iterator. Raises :class:`ValueError` if the channel is closed."""
        channel: Channel = self.method._channel
        self._step_waiters: deque[Lock] = deque()
        self._end_waiters: deque[Lock] = deque()
        self.callbacks: deque[Callable[[], object]] = deque()
        self.thread, self._native = channel._open()
        if self.method._cardinality.client_streaming:
            self.requests = RequestThread(self.thread, self._serialized(request), is_immutable=True)
        else:
            self.request = self.method._serialize(request)
            if self.request is None:
                raise _InactiveRpcError(_RPCState((), (), (), UNSERIALIZABLE.code, UNSERIALIZABLE.details))
        if self.ending is None:
            channel._calls.add(self)
            if channel._closed:  # by another thread, which may have missed this call
                self.abort(_CLOSED)
            self.thread.begin(Operation(self.run, (), self.thread.threads, cancellable=False))  # release() stops it
        return self

    def _serialized(self, requests: Iterator[Any]) -> Iterator[Payload]:
        while self.ending is None:
            try:
                payload = self.method._serialize(next(requests))
            except StopIteration:
                return
            except Exception:  # noqa: BLE001 - application code
                _log.exception("the request iterator of %s failed", self.method._path)
                self.abort(_ITERATOR_FAILED)
            else:
                if payload is None:
                    self.abort(UNSERIALIZABLE)
                else:
                    yield payload
        # Returning would half-close the stream, and the server would take the requests for complete.
        raise RuntimeError("the call has ended")

    def native_channel(self) -> client.Channel:
        return self._native

    def changed(self) -> None:
        if self.thread.gone is not None:
            return  # at program exit, daemon threads and callbacks must not see their calls fail and retry them
        for waiter in _drain(self._step_waiters):
            waiter.release()
        if self.ending is not None:
            for waiter in _drain(self._end_waiters):
                waiter.release()
            channel: Channel = self.method._channel
            channel._calls.discard(self)
            if self.callbacks:  # on the loop, since an exception in this thread would stall those of other calls
                self.on_loop(self._submit_callbacks)

    def _submit_callbacks(self) -> None:
        for callback in _drain(self.callbacks):
            self.method._channel._callbacks.submit(callback)

    def abandon(self) -> None:
        """Cancel the call for a caller that was interrupted anywhere in :meth:`start` or afterwards."""
        if hasattr(self, "thread"):
            self.abort()

    def stop(self) -> None:
        self.on_loop(self.release)
        self.thread.threads.prepare_for_fork()

    def on_loop(self, function: Callable[[], object]) -> None:
        with suppress(ConfigurationError):  # the program is exiting, or this is a forked process
            self.thread.call_soon(function)

    def end_without_loop(self) -> None:
        self.end(Ending(StatusCode.CANCELLED, f"the call cannot complete: {self.thread.gone}"))

    def _end_if_overdue(self) -> bool:
        """Enforce the deadline if the loop has not: a finalizer there may be waiting for a lock of this thread."""
        return self.deadline is not None and monotonic() > self.deadline + _LOOP_DELAY and self.abort(_OVERDUE)

    def wait(self, reached: Callable[[], bool] | None = None, timeout: float | None = None) -> bool:
        """Wait until ``reached()`` or the end of the call. Return False on timeout."""
        if self.ending is not None:
            return True
        threads = self.thread.threads
        waiters = self._end_waiters if reached is None else self._step_waiters
        deadline = inf if timeout is None else monotonic() + timeout

        def finished() -> bool:
            return self.ending is not None or (reached is not None and reached())

        def is_due() -> bool:  # at program exit, daemon threads must not see their calls fail and retry them
            return self.thread.abandoned or (self.thread.gone is None and (finished() or self._end_if_overdue()))

        while not finished():
            if self.thread.gone is not None:
                self.end_without_loop()
            if timeout is None:
                self.thread.check_caller()
            waiter = threads.new_lock()
            waiter.acquire()
            waiters.append(waiter)
            if finished():
                break
            if not threads.acquire(waiter, deadline - monotonic(), is_due):
                with suppress(ValueError):
                    waiters.remove(waiter)
                if monotonic() >= deadline:
                    return False
        return True


@dataclass
class _RPCState:
    """The outcome of a failed call. Programs build one to fake an error in their tests."""

    due: Any
    initial_metadata: Any
    trailing_metadata: Any
    code: StatusCode
    details: str
    debug_error_string: str = ""


class _Finished(base.Call, base.Future):
    """The methods that are the same for every call that has ended."""

    def is_active(self) -> bool:
        return False

    def time_remaining(self) -> float | None:
        return None

    def cancel(self) -> bool:
        return False

    def cancelled(self) -> bool:
        return False

    def running(self) -> bool:
        return False

    def done(self) -> bool:
        return True

    def add_callback(self, callback: Callable[[], object]) -> bool:
        return False

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        fn(self)

    def traceback(self, timeout: float | None = None) -> TracebackType | None:
        return _traceback_of(self.exception())


def _traceback_of(error: BaseException | None) -> TracebackType | None:
    if error is not None and error.__traceback__ is None:
        with suppress(BaseException):
            raise error
    return None if error is None else error.__traceback__


class _InactiveRpcError(RpcError, _Finished):
    """The error of a blocking call, which is also its :class:`Call` and :class:`Future`."""

    def __init__(self, state: _RPCState) -> None:
        super().__init__(state)
        self._state = state

    def initial_metadata(self) -> Any:
        return self._state.initial_metadata

    def trailing_metadata(self) -> Any:
        return self._state.trailing_metadata

    def code(self) -> StatusCode:
        return self._state.code

    def details(self) -> str:
        return self._state.details

    def debug_error_string(self) -> str:
        return self._state.debug_error_string

    def result(self, timeout: float | None = None) -> NoReturn:
        raise self

    def exception(self, timeout: float | None = None) -> BaseException:
        return self

    def __repr__(self) -> str:
        return describe(self, self.code(), self.details(), self.debug_error_string())

    __str__ = __repr__


class _Rendezvous(RpcError, base.Call, base.Future):
    """A call in progress: a future of its response or an iterator of its responses, and its own error.

    Dropping the last reference cancels the call, unless it has a done callback.
    """

    _has_callbacks = False
    _on_drop = Disarmed()

    def __init__(self, exchange: _Exchange) -> None:
        super().__init__()
        self._exchange = exchange
        self._response: list[Any] = []
        self._variables = copy_context()  # for the callbacks

    def _ending(self, timeout: float | None = None) -> Ending:
        """Wait for the end, and deserialize a unary response, which may still fail the call."""
        exchange = self._exchange
        if not exchange.wait(timeout=timeout):
            raise FutureTimeoutError
        assert exchange.ending is not None
        self._on_drop.disarm()
        if exchange.response is not None and not self._response and exchange.ending.code is StatusCode.OK:
            self._response.append(exchange.method._deserialize(exchange.response))
        if self._response and self._response[0] is None:
            exchange.reject_response()
        return exchange.ending

    @property
    def _state(self) -> _RPCState:
        ending = self._ending()
        return _RPCState((), self.initial_metadata(), self.trailing_metadata(), *ending[:2], ending.debug)

    def initial_metadata(self) -> MetadataType:
        exchange = self._exchange
        exchange.wait(lambda: exchange.answered)
        return from_native(exchange.initial_metadata())

    def trailing_metadata(self) -> MetadataType:
        self._exchange.wait()
        return from_native(self._exchange.trailing_metadata())

    def code(self) -> StatusCode:
        return self._ending().code

    def details(self) -> str:
        return self._ending().details

    def debug_error_string(self) -> str:
        return self._ending().debug

    def is_active(self) -> bool:
        return not self.done()

    running = is_active

    def done(self) -> bool:
        exchange = self._exchange
        if exchange.ending is None and exchange.thread.abandoned:
            exchange.end_without_loop()
        return exchange.ending is not None

    def time_remaining(self) -> float | None:
        return self._exchange.time_remaining()

    def cancel(self) -> bool:
        return self._exchange.abort()

    def cancelled(self) -> bool:
        return self._exchange.ending is CANCELLED

    def add_callback(self, callback: Callable[[], object]) -> bool:
        exchange = self._exchange
        if self.done():
            return False
        self._has_callbacks = True
        exchange.callbacks.append(partial(self._variables.copy().run, callback))
        if self.done():  # in the meantime
            exchange.changed()
        return True

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        if not self.add_callback(partial(fn, self)):
            fn(self)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        ending = self._ending(timeout)
        if ending is CANCELLED:
            raise FutureCancelledError
        return None if ending.code is StatusCode.OK else self

    def traceback(self, timeout: float | None = None) -> TracebackType | None:
        return _traceback_of(self.exception(timeout))

    def result(self, timeout: float | None = None) -> Any:
        if self.exception(timeout) is not None:
            raise self
        return self._response[0] if self._response else None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        exchange = self._exchange
        if exchange.method._cardinality.server_streaming:
            exchange.wait(exchange.readable)
            if exchange.readable():
                data = exchange.responses.popleft()
                if not exchange.responses:
                    exchange.on_loop(exchange.wakeup.set)
                response = exchange.method._deserialize(data)
                if response is not None:
                    return response
                exchange.reject_response()
        if self.code() is StatusCode.OK:
            raise StopIteration
        if self._has_callbacks:
            self._wait_for_callbacks()
        raise self

    def _wait_for_callbacks(self) -> None:
        """Let the done callbacks see a failure before the reader does, as they nearly always do in grpcio.

        google-api-core loses the error of a stream in the other order. A callback may wait for the reader, or be the
        reader, so the wait is short.
        """
        exchange = self._exchange
        threads = exchange.thread.threads
        finished = threads.new_lock()
        finished.acquire()
        exchange.callbacks.append(finished.release)
        exchange.changed()
        threads.acquire(finished, _CALLBACK_SECONDS)
        self._has_callbacks = False

    def next(self) -> Any:
        return self.__next__()

    def __repr__(self) -> str:
        ending = self._exchange.ending
        if ending is None:
            return f"<{type(self).__name__} object>"
        return describe(self, ending.code, ending.details, ending.debug)

    __str__ = __repr__

    def __reduce__(self) -> tuple[Any, ...]:
        if not self.done():
            raise TypeError("cannot pickle a call in progress")
        return _InactiveRpcError, (self._state,)


class _MultiThreadedRendezvous(_Rendezvous):
    """The class of all calls, under the name that grpcio's have in tracebacks."""


class _SingleThreadedRendezvous(_Rendezvous):
    """Never instantiated. Programs import it for ``isinstance`` checks."""


class _MultiCallable(Method):
    def _start(self, request: Any, *options: Any) -> _Rendezvous:
        collect_here_if_due()  # before the timeout starts
        exchange = _Exchange(self, *options)
        try:
            call = _MultiThreadedRendezvous(exchange.start(request))
            # On the loop: the collector may have interrupted its thread anywhere.
            call._on_drop = OnDrop(partial(exchange.on_loop, partial(exchange.abort, _COLLECTED)))
        except BaseException:  # such as from a signal handler
            exchange.abandon()
            raise
        return call

    def _complete(self, request: Any, *options: Any) -> tuple[Any, base.Call]:
        collect_here_if_due()  # before the timeout starts
        exchange = _Exchange(self, *options)
        try:
            call = _MultiThreadedRendezvous(exchange.start(request))
            ending = call._ending()
        except BaseException:
            exchange.abandon()
            raise
        if ending.code is not StatusCode.OK:
            raise _InactiveRpcError(call._state)
        return call._response[0], call


class _UnaryUnaryMultiCallable(_MultiCallable, _signatures.UnaryUnary):
    _cardinality = Cardinality.UNARY_UNARY


class _UnaryStreamMultiCallable(_MultiCallable, _signatures.UnaryStream):
    _cardinality = Cardinality.UNARY_STREAM


class _StreamUnaryMultiCallable(_MultiCallable, _signatures.StreamUnary):
    _cardinality = Cardinality.STREAM_UNARY


class _StreamStreamMultiCallable(_MultiCallable, _signatures.StreamStream):
    _cardinality = Cardinality.STREAM_STREAM


class Channel(CoreChannel, base.Channel):
    """A blocking channel. It is also a channel of :mod:`orbit_net.sync`, so native stubs can use it."""

    def __init__(self, bound: LoopBound[client.Channel], *, local: bool = False) -> None:
        self._bound = bound
        self._local = local
        self._closed = False
        self._callbacks = _Callbacks()
        self._notifications = _Callbacks()  # separate, so that a done callback may wait for connectivity
        self._reset()
        reset_in_child(self, Channel._reset)

    def _reset(self) -> None:
        self._calls: set[_Exchange] = set()
        self._subscriptions: list[_Subscription] = []

    def _open(self) -> tuple[LoopThread, client.Channel]:
        if self._closed:
            raise ValueError("Cannot invoke RPC on closed channel!")
        return self.at_home()

    def subscribe(self, callback: Callable[[ChannelConnectivity], object], try_to_connect: bool | None = False) -> None:
        if not self._closed:
            subscription = _Subscription(self, callback, connect=bool(try_to_connect))
            self._subscriptions.append(subscription)
            subscription.start()

    def unsubscribe(self, callback: Callable[[ChannelConnectivity], object]) -> None:
        for subscription in self._subscriptions.copy():
            if subscription.callback == callback:
                subscription.cancel()
                return

    def unary_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> base.UnaryUnaryMultiCallable:
        return _UnaryUnaryMultiCallable(self, method, request_serializer, response_deserializer)

    def unary_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> base.UnaryStreamMultiCallable:
        return _UnaryStreamMultiCallable(self, method, request_serializer, response_deserializer)

    def stream_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> base.StreamUnaryMultiCallable:
        return _StreamUnaryMultiCallable(self, method, request_serializer, response_deserializer)

    def stream_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> base.StreamStreamMultiCallable:
        return _StreamStreamMultiCallable(self, method, request_serializer, response_deserializer)

    def close(self) -> None:
        self._closed = True
        for subscription in self._subscriptions.copy():
            subscription.cancel()
        for exchange in self._calls.copy():
            exchange.abort(_CLOSED)
        self._bound.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<grpcio.Channel of {self._bound.object!r}>"


class _Subscription:
    """Reports a channel's connectivity to one callback. With ``connect``, it also connects until the first READY."""

    def __init__(self, channel: Channel, callback: Callable[[ChannelConnectivity], object], *, connect: bool) -> None:
        self.callback = callback
        self._channel = channel
        self._connect = connect
        self._active = True
        self._thread, self._native = channel.at_home()
        self._operation = Operation(self._watch, (), self._thread.threads)

    def start(self) -> None:
        self._thread.begin(self._operation)

    def cancel(self) -> None:
        self._active = False
        with suppress(ValueError):
            self._channel._subscriptions.remove(self)
        self._thread.cancel(self._operation)

    async def _watch(self) -> None:
        async with anyio.create_task_group() as tasks:
            if self._connect:
                tasks.start_soon(self._native.wait_for_ready)  # it runs after the first state is reported
            async for state in self._native.states():
                self._channel._notifications.submit(partial(self._notify, ChannelConnectivity[state.name]))

    def _notify(self, state: ChannelConnectivity) -> None:
        if self._active:
            self.callback(state)


def _channel(target: str, security: Security, options: Any, compression: Compression | None) -> Channel:
    create = channel_factory(target, security, options, compression, _USER_AGENT)
    return Channel(LoopBound("the channel", create), local=security.local is not None)


def insecure_channel(
    target: str, options: Sequence[ChannelArgumentType] | None = None, compression: Compression | None = None
) -> base.Channel:
    """Return a plaintext channel. See :func:`secure_channel` for the arguments."""
    return _channel(target, Security(), options, compression)


def secure_channel(
    target: str,
    credentials: ChannelCredentials,
    options: Sequence[ChannelArgumentType] | None = None,
    compression: Compression | None = None,
) -> base.Channel:
    """Return a channel with credentials. It connects on first use; an invalid target fails its calls.

    Args:
        target: ``host:port`` or a gRPC target URI. The default port is 443.
        credentials: From a function such as :func:`ssl_channel_credentials`.
        options: Pairs of a channel option and its value. Unknown ones are ignored.
        compression: The default compression of requests.

    Raises:
        ValueError: An option affects security and is not supported.
    """
    return _channel(target, security_of(credentials), options, compression)
