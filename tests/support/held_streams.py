"""Long-lived streams that a test opens and ends one by one, to use up a server's stream limit."""

from contextlib import asynccontextmanager

import anyio

from orbit_net.errors import RpcError
from support.settle import until


class HeldStreams:
    """Numbered calls of ``Echo.chat``.

    ``started`` lists those that got a response, in order. ``peers`` maps the open ones to their connection's peer, and
    ``errors`` the failed ones to their error.
    """

    def __init__(self, stub, tasks):
        self.started, self.peers, self.errors = [], {}, {}
        self._stub, self._tasks, self._scopes = stub, tasks, []

    async def open(self, count, **options):
        """Submit ``count`` calls in the order of their numbers, without waiting for their streams."""
        for _ in range(count):
            self._scopes.append(anyio.CancelScope())
            await self._tasks.start(self._hold, len(self._scopes) - 1, options)

    def open_together(self, count, **options):
        """Submit ``count`` calls in one iteration of the event loop, in any order."""
        for _ in range(count):
            self._scopes.append(anyio.CancelScope())
            self._tasks.start_soon(self._hold, len(self._scopes) - 1, options)

    async def _hold(self, number, options, *, task_status=anyio.TASK_STATUS_IGNORED):
        with self._scopes[number]:
            try:
                async with self._stub.chat(**options) as call:
                    task_status.started()
                    await call.send_message(b"x")
                    await call.recv_message()
                    self.started.append(number)
                    self.peers[number] = call.peer
                    await call.recv_message()
            except RpcError as error:
                self.errors[number] = error
            finally:
                self.peers.pop(number, None)

    def end(self, *numbers):
        """Cancel these calls."""
        for number in numbers:
            self._scopes[number].cancel()

    async def running(self, count):
        """Wait until exactly ``count`` calls have a stream."""
        await until(lambda: len(self.peers) == count)


@asynccontextmanager
async def held(stub):
    """Yield the :class:`HeldStreams` of ``stub``, and cancel them at the end."""
    async with anyio.create_task_group() as tasks:
        yield HeldStreams(stub, tasks)
        tasks.cancel_scope.cancel()
