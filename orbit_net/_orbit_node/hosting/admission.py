"""Decides whether and when a turn of one actor may start.

Every turn, ordinary or re-entrant, must pass these three checks:

1. The turn is rejected if its method is in *quarantine* (:meth:`Admission.is_backed_off`). A method of an actor is
   quarantined for a while after it has blocked the event loop for so long that the node lost its lease.
2. On a busy event loop, the turn waits for the *pacer*, which decides when calls start on that loop
   (:meth:`Admission.wait`). The pacer starts the turn later or, under overload, *sheds* it: the turn is rejected
   without running.
3. The turn may be shed if too many calls of its method are running (:meth:`Admission.work_of`).

Ordinary and re-entrant turns differ only in where they wait. An ordinary turn stays at the head of the mailbox, and a
re-entrant one waits in its own task.

Usually no method is in quarantine and the loop is not busy, so checks 1 and 2 have nothing to do. To save two method
calls, the code that starts a turn tests for that case itself (``quarantine.entries`` and ``pacer.is_open()``).

Under overload
--------------

- A queued call does not start if its caller has cancelled it or has timed out meanwhile.
- Under lasting overload, the node rejects (*sheds*) invocations that have waited too long, so that the others can
  finish in time. A shed invocation fails with ``Overloaded``. It has not run, and is not retried.
- At first, the node sheds each invocation that has waited for half of its timeout.
- With load control off, ``max_mailbox`` still applies. To keep its lease, the node also makes calls wait once they have
  held the event loop for 0.25 s in one pass.

Suppose that ``Order.place`` calls ``Stock.reserve``.

- The deadline of ``place`` never causes the nested call of ``reserve`` to be shed.
- If calls of ``place`` keep missing their deadlines because ``reserve`` waits in a queue, the node that runs ``place``
  limits how many calls of ``place`` run concurrently, and sheds the rest.
- Some calls of ``place`` may avoid that queue, for example because they call ``reserve`` on another, idle actor. As
  long as such calls succeed, the node does not limit ``place``, because a limit would reject them too.
- The node can detect that wait in only two cases:
  - The calls of ``reserve`` wait for this node's own event loop.
  - All calls of ``reserve`` go to a single ``Stock`` actor, and wait in its mailbox.
"""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Any, Final

from orbit_net._orbit_node.hosting.leased_work import LeasedWork, protect_lease
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.start_queue import Lane
from orbit_net._rpc.overload.work import Work
from orbit_net._transports.common.model.message import REMIND
from orbit_net._transports.streams.chain import calling
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._actors.quarantine import Quarantine
    from orbit_net._orbit_node.hosting.mailbox import Turn
    from orbit_net._rpc.overload.start_queue import Ticket
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.messaging")

BACKED_OFF: Final = Failure("the method is backed off, because it has blocked the event loop of its node", full=True)


class Admission:
    """The admission of one activation's turns and hooks. ``is_leased`` is whether its node has a lease to lose."""

    __slots__ = ("_reference", "_type_name", "_work_class", "has_waited", "pacer", "quarantine")

    def __init__(
        self, reference: AddressableReference, type_name: str, quarantine: Quarantine, *, is_leased: bool
    ) -> None:
        self.pacer = current_pacer()
        if is_leased:
            protect_lease(self.pacer)
        self.quarantine = quarantine
        self.has_waited = False
        """Whether the next turn has passed the pacer once already, for the actor's ``on_activate``."""
        self._reference = reference
        self._type_name = type_name
        self._work_class = LeasedWork if is_leased else Work

    def is_backed_off(self, method: str, now: float) -> bool:
        """Return whether the quarantine holds a method or a hook."""
        return self.quarantine.holds(self._reference, method, now)

    async def wait(self, turn: Turn, method: str) -> Ticket | None:
        """Wait until the pacer starts a turn. None means that it is shed."""
        if self.has_waited or turn.calling_actor is not None:
            self.has_waited = False
            lane = Lane.STARTED
        elif turn.background or turn.invocation.method == REMIND:
            lane = Lane.BACKGROUND
        else:
            lane = Lane.CALLS
        return await self.pacer.wait(f"{self._type_name}.{method}", turn.arrived, turn.timeout, lane, turn.source)

    async def wait_for_hook(self, name: str, now: float) -> None:
        """Wait until the pacer starts a hook, which is never shed."""
        if not self.pacer.is_open():
            await self.pacer.wait(f"{self._type_name}.{name}", now, inf, Lane.STARTED)

    def work_of(self, turn: Turn, method: str, run: Callable[[Turn], Coroutine[Any, Any, Any]]) -> Work | None:
        """Return the work of a turn, or None if the limit of its method sheds it. A nested call is never limited."""
        steps = run(turn)
        work = self._work_class(steps, self.pacer, f"{self._type_name}.{method}")
        is_limited = self.pacer.running_limits and turn.timeout < inf and turn.calling_actor is None
        if is_limited and not work.admit(turn.timeout, turn.source):
            steps.close()
            return None
        return work

    def work_of_hook(self, name: str, steps: Coroutine[Any, Any, Any]) -> Work:
        """Return the work of a hook, which no limit counts."""
        return self._work_class(steps, self.pacer, f"{self._type_name}.{name}")

    def back_off(self, method: str, blocked: float, now: float) -> None:
        """Quarantine a method that has cost the lease by blocking the event loop for ``blocked`` seconds."""
        seconds = self.quarantine.add(self._reference, method, blocked, now)
        text = "%s.%s blocked the event loop, and the node's lease expired; it is backed off for %.0f s"
        _log.warning(text, self._reference, method, seconds, extra={"actor": str(self._reference)})


def record(turn: Turn, work: Work, ticket: Ticket | None) -> None:
    """Report the timing of a turn to the overload rules, if it has waited anywhere."""
    chain = calling.get()
    nested = None if chain is None else chain.queued
    if ticket is None and nested is None and work.limit is None and not work.lag:
        return
    if turn.timeout < inf:
        work.finish(ticket, turn.arrived, turn.timeout, is_cancelled=False, nested=nested)
