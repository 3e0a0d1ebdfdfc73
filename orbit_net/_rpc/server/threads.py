"""The bridge between a blocking handler's thread and its call on the event loop."""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections import deque
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.threads import submit_from_loop
from orbit_net._rpc.call_variables import handled_call, inherited_deadline
from orbit_net._rpc.overload.thread_queue import ThreadTicket
from orbit_net.errors import LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from concurrent.futures import Executor
    from contextvars import Context

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._rpc.server.call import ServerStream

Result = TypeVar("Result")

_log: Final = logging.getLogger("orbit_net.server")

KEEP_OPEN: Final = object()
"""Returned by a thread's function to leave the call open until :meth:`HandlerThread.finish`."""


class _Reply:
    """The outcome of an operation on the event loop, for which a thread waits."""

    __slots__ = ("error", "lock", "result", "task")

    def __init__(self) -> None:
        self.result: Any = None
        self.error: BaseException | None = None
        self.task: object = None
        self.lock = threading.Lock()
        self.lock.acquire()


class HandlerThread:
    """Runs a function in a thread on behalf of a call, and performs on the event loop what that thread requests.

    The handler's task runs the sending operations in order. Each receiving operation has a task of its own, so that one
    thread can receive while another waits for send capacity. A thread cannot be cancelled: when the call ends, the
    handler's task abandons it, and its operations raise :class:`grpclib.GRPCError` from then on.
    """

    __slots__ = (
        "_backend",
        "_job",
        "_method",
        "_open",
        "_over",
        "_queue",
        "_ticket",
        "_waiting",
        "_wakeup",
        "deadline",
        "ended",
        "ident",
    )

    def __init__(self, call: ServerStream[Any, Any]) -> None:
        self._method = call.method
        self._backend = current_backend()
        self._open: tuple[ServerStream[Any, Any], Context] | None = call, copy_context()
        self._job: Callable[[], object] | None = None
        self._queue: deque[tuple[Callable[..., Awaitable[Any]] | None, tuple[Any, ...], _Reply | None]] = deque()
        self._waiting: set[_Reply] = set()
        self._wakeup: Wakeup | None = None
        self._ticket: ThreadTicket | None = None
        self._over: threading.Event | None = None
        self.deadline = call.deadline
        self.ended = False
        self.ident = 0
        call._call_state.thread = self  # for its blocking methods

    # --- called on the event loop ---

    async def run(self, function: Callable[[], object], executor: Executor | None = None) -> Any:
        """Return the result of ``function()`` in a thread, or raise its exception. Call it once.

        ``executor`` defaults to the server's. The function gets a copy of this task's context. It is skipped if the
        call ends while it waits for a thread, or is shed for waiting too long.
        """
        queue, error = self._queue, None
        assert self._open is not None
        if self.deadline is not None:
            timeout = self.deadline.time_remaining()
            call, _ = self._open
            if call._call_state.runner.is_sheddable(call):
                self._ticket = ThreadTicket(self._method, timeout)
            function = partial(self._run_in_time, function, time.monotonic() + timeout)
        self._job = function
        if executor is None:
            executor = self._open[0]._call_state.context.threads.executor()
        try:
            try:
                submit_from_loop(executor, copy_context().run, self._work)
            except RuntimeError as refusal:
                raise GRPCError(Status.UNAVAILABLE, "the server's thread pool accepts no more calls") from refusal
            while True:
                while not queue:
                    wakeup = self._wakeup = self._backend.new_wakeup()
                    await wakeup.wait()
                operation, arguments, reply = queue.popleft()
                if operation is None:
                    result, error = arguments
                    if error is not None:
                        raise error
                    return result
                if reply is None:
                    await operation(*arguments)
                else:
                    await self._perform(operation, arguments, reply)
        finally:
            error, arguments = None, ()  # the traceback references this frame
            if self._ticket is not None:
                self._ticket.end()
            self._end()

    async def _perform(
        self, operation: Callable[..., Awaitable[Any]], arguments: tuple[Any, ...], reply: _Reply
    ) -> None:
        try:
            result = await operation(*arguments)
        except Exception as error:  # noqa: BLE001 - raised in the waiting thread
            self._answer(reply, None, error)
        else:
            self._answer(reply, result, None)

    async def _shed(self) -> None:
        assert self._open is not None
        call, _ = self._open
        raise call._call_state.shed_error()

    def _answer(self, reply: _Reply, result: object, error: BaseException | None) -> None:
        if reply in self._waiting:
            self._waiting.discard(reply)
            reply.result, reply.error = result, error
            reply.lock.release()

    def _end(self) -> None:
        # A thread registers before it checks the flag, so it either sees the flag or is found here.
        self.ended = True
        self._job = self._open = None  # breaks the reference cycle with the call
        self._queue.clear()
        for reply in self._waiting.copy():
            self._answer(reply, None, _ended())
        if self._over is not None:
            self._over.set()

    def _wake(self) -> None:
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None:
            wakeup.set()

    def _start_receiving(self, operation: Callable[[], Awaitable[Any]], reply: _Reply) -> None:
        if self._open is not None:
            _, context = self._open
            # Releasing the stream ends the task.
            reply.task = context.run(self._backend.spawn, self._perform, operation, (), reply)

    # --- called by other threads ---

    def _work(self) -> None:
        function, self._job = self._job, None
        if function is None:
            return
        call = handled_call.get()
        state = None if call is None else call._call_state
        if state is not None and state.trailers_sent and not state.has_succeeded:  # denied while queued
            self._enqueue(None, (None, _ended()), None)
            return
        self.ident = threading.get_ident()
        # The copied context describes the event loop, which does not run here and has a clock of its own.
        sniffio = sys.modules.get("sniffio")
        if sniffio is not None:
            sniffio.current_async_library_cvar.set(None)
        if self.deadline is not None and inherited_deadline.get() is not None:
            inherited_deadline.set(time.monotonic() + self.deadline.time_remaining())
        try:
            result = function()
        except BaseException as error:  # noqa: BLE001 - raised in the handler's task
            if self.ended and not isinstance(error, GRPCError | LocalProtocolError):
                _log.error("the handler of %s failed after its call had ended", self._method, exc_info=error)
            self._enqueue(None, (None, error), None)
        else:
            if result is not KEEP_OPEN:
                self.finish(result)

    def _run_in_time(self, job: Callable[[], object], until: float) -> object:
        """Call ``job()``, unless it has waited for its thread too long. The event loop may be late with its timers."""
        if time.monotonic() >= until:
            raise GRPCError(Status.DEADLINE_EXCEEDED, "Deadline exceeded")
        if self._ticket is not None and not self._ticket.start():
            self.post(self._shed)
            return KEEP_OPEN
        return job()

    def finish(self, result: object) -> None:
        """Make :meth:`run` return ``result`` after the operations that are queued."""
        self._enqueue(None, (result, None), None)

    def post(self, operation: Callable[..., Awaitable[Any]], *arguments: Any) -> None:
        """Queue a sending operation without waiting. :meth:`run` raises its exception. The caller bounds the queue."""
        self._enqueue(operation, arguments, None)

    def send(self, operation: Callable[..., Awaitable[Any]], *arguments: Any) -> None:
        """Await a sending operation on the event loop, and raise its exception."""
        reply = self._new_reply()
        self._enqueue(operation, arguments, reply)
        self._wait(reply)

    def receive(self, operation: Callable[[], Awaitable[Result]]) -> Result:
        """Await a receiving operation on the event loop, and return its result or raise its exception."""
        reply = self._new_reply()
        self._schedule(self._start_receiving, operation, reply)
        result: Result = self._wait(reply)
        return result

    def wait_ended(self, timeout: float | None) -> bool:
        """Wait until the call has ended. Return False if ``timeout`` seconds passed first."""
        self._check_thread()
        with _creating:
            if self._over is None:
                self._over = threading.Event()
        return self.ended or self._over.wait(timeout)

    @property
    def on_loop(self) -> bool:
        """Whether the caller runs in the event loop's thread, where it must not wait."""
        return self._backend.is_here()

    def _check_thread(self) -> None:
        if self.on_loop:
            raise LocalProtocolError("a blocking method of ServerStream cannot be called in the event loop's thread")

    def _new_reply(self) -> _Reply:
        self._check_thread()
        reply = _Reply()
        self._waiting.add(reply)
        if self.ended:
            self._waiting.discard(reply)
            raise _ended()
        return reply

    def _enqueue(
        self, operation: Callable[..., Awaitable[Any]] | None, arguments: tuple[Any, ...], reply: _Reply | None
    ) -> None:
        if not self.ended:
            self._queue.append((operation, arguments, reply))
            self._schedule(self._wake)

    def _schedule(self, function: Callable[..., object], *arguments: Any) -> None:
        try:
            self._backend.call_soon(function, *arguments)
        except RuntimeError:  # the event loop has closed
            self._end()

    @staticmethod
    def _wait(reply: _Reply) -> Any:
        reply.lock.acquire()
        if reply.error is None:
            return reply.result
        try:
            raise reply.error
        finally:
            reply.error = None  # breaks a reference cycle


_creating: Final = threading.Lock()


def _ended() -> GRPCError:
    return GRPCError(Status.CANCELLED, "the call has ended")
