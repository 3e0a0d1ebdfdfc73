"""The timers of one activation. Each tick is a turn in the actor's mailbox."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._orbit_node.hosting.mailbox import Turn
from orbit_net._transports.common.model.message import DurableInvocation
from orbit_net._transports.streams.reply_to import CONFLICT
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._actors.classes.header import Header
    from orbit_net._orbit_node.durable.turns.host import Host
    from orbit_net._rpc.call_variables import CallVariables
    from orbit_net.model import AddressableReference, Content, Invocation, NodeId

_RETRY: Final = 0.25
"""Seconds until a tick is repeated that could not start, or whose transaction met a conflict."""


class Tick:
    """One timer. It is also the recipient of its turns' responses, which it uses to schedule the next."""

    __slots__ = ("_cancel", "_every", "_host", "_queue", "_stop", "call_variables", "invocation", "wanted")

    until = inf

    def __init__(
        self,
        host: Host,
        invocation: Invocation,
        every: float | None,
        queue: Callable[[Turn], None],
        stop: Callable[[], None],
    ) -> None:
        self.invocation = invocation
        self.call_variables: CallVariables = None
        self.wanted = True
        self._host = host
        self._every = every
        self._queue = queue
        self._stop = stop
        self._cancel: Callable[[], None] | None = None

    def schedule(self, delay: float) -> None:
        """Queue a turn after ``delay`` seconds."""
        self._cancel = self._host.call_later(delay, lambda: self._queue(Turn(self.invocation, self, background=True)))

    def cancel(self) -> None:
        """Stop the timer. A tick that is already queued is skipped."""
        self.wanted = False
        if self._cancel is not None:
            self._cancel()
            self._cancel = None

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """Schedule the next tick, if there is one."""
        if not self.wanted:
            return
        if isinstance(content, Failure) or getattr(content, "platform", "") == CONFLICT:
            self.schedule(_RETRY)
        elif self._every is None:
            self._stop()
        else:
            self.schedule(self._every)


class ActorTimers:
    """An activation's timers, by name. ``queue`` adds a turn to its mailbox."""

    __slots__ = ("_host", "_queue", "_reference", "_ticks")

    def __init__(self, host: Host, reference: AddressableReference, queue: Callable[[Turn], None]) -> None:
        self._host = host
        self._reference = reference
        self._queue: Callable[[Turn], None] | None = queue
        self._ticks: dict[str, Tick] = {}

    def __len__(self) -> int:
        return len(self._ticks)

    def start(
        self,
        name: str,
        method: str,
        arguments: str,
        header: Header,
        after: float,
        every: float | None,
        variables: CallVariables,
    ) -> None:
        """Start or replace a timer. Its ticks run with the ``variables`` of the call that has set it."""
        self.cancel(name)
        if self._queue is not None:
            invocation = DurableInvocation(self._reference, method, arguments, header=header.text())
            tick = Tick(self._host, invocation, every, self._queue, lambda: self.cancel(name))
            tick.call_variables = variables
            self._ticks[name] = tick
            tick.schedule(after)

    def cancel(self, name: str) -> None:
        """Stop a timer, if it exists."""
        tick = self._ticks.pop(name, None)
        if tick is not None:
            tick.cancel()

    def close(self) -> None:
        """Stop all timers, and start no more."""
        self._queue = None
        for name in list(self._ticks):
            self.cancel(name)
