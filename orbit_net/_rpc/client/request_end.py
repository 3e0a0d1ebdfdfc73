"""Keeps a cancelled upload from ending as a complete one.

A producer that fails closes its queue as it unwinds, so the uploading task sees a normal end of its source. The task
group cancels that task only a pass of the event loop later. An end that was sent in between would make the server
commit a partial upload.

So the end waits for the passes in which such a cancellation arrives. A cancelled task may still want the end, as in a
sender's ``finally`` beside a task that reads on. It is therefore not dropped, but sent a few passes later, unless the
cancellation has closed the call by then. No timer is involved.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio.lowlevel

from orbit_net._base.aio.backend import cancellation_probe, current_backend
from orbit_net._base.aio.user_errors import is_scope_cancelled

if TYPE_CHECKING:
    from orbit_net._rpc.client.lifecycle import Call

_PASSES: Final = 5
"""Passes from closing a queue to closing the call: three, and one more for each task in between, as in ``wait_for``."""


class RequestEnd:
    """The end of a streamed request, from the program's ``end()`` until it is sent. ``flush`` writes it immediately."""

    __slots__ = ("_call", "_flush", "_home")

    def __init__(self, call: Call, *, flush: bool) -> None:
        self._call = call
        self._flush = flush
        self._home = current_backend()

    def send(self) -> None:
        """Send the end, once. If the attempt has failed meanwhile, the next receive retries it or raises its error."""
        call = self._call
        if call.replay.ended:
            return
        call.replay.record_end()
        stream = call.stream
        if stream is not None and stream.failure is None and not stream.ended:
            stream.send_end()
            if self._flush:
                stream._write_now(0)  # noqa: SLF001 - not public

    async def send_unless_cancelled(self) -> None:
        """Send the end before returning. If this task is cancelled, send it later, unless the call is closed first."""
        try:
            if not self._flush:  # a batching sender does not wait, and its end follows when it next does
                return
            await _let_passes_run()
            is_cancelled = is_scope_cancelled() or cancellation_probe()()
            if not (is_cancelled or self._call.closed):
                self.send()
        finally:
            self._send_after(_PASSES)

    async def wait(self) -> None:
        """Wait until the end is sent or the call is closed."""
        while not (self._call.replay.ended or self._call.closed):
            await anyio.lowlevel.checkpoint()

    async def send_before_reset(self) -> None:
        """Send the end now, if the last reply has overtaken it. Delay the caller's reset as the end was delayed."""
        if not (self._call.ended or is_scope_cancelled()):
            self.send()
            await _let_passes_run()

    def _send_after(self, passes: int) -> None:
        if self._call.replay.ended or self._call.closed or self._home.has_ended():
            return
        if passes:
            self._home.call_next(lambda: self._send_after(passes - 1))
        else:
            self.send()


async def _let_passes_run() -> None:
    for _ in range(_PASSES):
        await anyio.lowlevel.cancel_shielded_checkpoint()
