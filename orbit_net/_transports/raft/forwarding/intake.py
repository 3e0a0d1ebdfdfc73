"""The leader's side of forwarding: appends each member's commands once, and confirms its reads.

A request whose only command changes nothing gets no entry. Its response carries the outcome, and is held back until:

1. The entries that the command has seen are committed. It would otherwise show a write that may be lost.
2. A majority has confirmed the term since the evaluation, as for a read index. A later leader may otherwise have
   acknowledged writes that the command has missed.

If the term ends first, there is no response, and the member sends the command to the next leader. The member sends no
later command meanwhile, so that keeps their order.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio

from orbit_net._base.lru import BoundedDict
from orbit_net._base.observe.topics import observed
from orbit_net._transports.group.entries import MARK
from orbit_net._transports.group.evaluator import Appended, LeaderNotReady
from orbit_net._transports.raft.forwarding.messages import ForwardResponse
from orbit_net.errors import NotLeader, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.common.replication import EvaluationTask
    from orbit_net._transports.raft.applying.waiters import PendingRequest
    from orbit_net._transports.raft.core.messages import Context
    from orbit_net._transports.raft.forwarding.messages import ForwardRequest
    from orbit_net._transports.raft.running.driver import Driver

Reply: TypeAlias = "Callable[[ForwardResponse], None]"

_MAX_SESSIONS: Final = 1_024
"""Sessions whose last response is kept. No copy of a request is in flight through so many restarts of members."""
_MAX_EVALUATION: Final = 0.1
"""Seconds for the system requests of one batch, which run a program's ``apply``. Longer turns would delay heartbeats
until the followers of an ``EmbeddedNode`` start an election."""


_REJECTED: Final = Appended(0)


@dataclass(slots=True)
class _HeldBack:
    """The response to an unlogged command, which has seen the entries of ``term`` up to ``log_index``."""

    response: ForwardResponse
    reply: Reply
    term: int
    log_index: int
    confirmation: PendingRequest


class ForwardIntake:
    """Serves forwarded requests. Every node has one, whether or not it forwards its own calls."""

    def __init__(self, driver: Driver, task: EvaluationTask | None) -> None:
        self._driver = driver
        self._task = task
        self._term = 0  # the last term in which this process has served a request as the leader
        self._responses: BoundedDict[tuple[str, int], ForwardResponse] = BoundedDict(_MAX_SESSIONS)
        self._reads: dict[str, tuple[ForwardRequest, PendingRequest, Reply]] = {}
        self._held_back: dict[tuple[str, int], _HeldBack] = {}
        """By sender and session, like the responses."""
        self._uncommitted: deque[tuple[int, str | None]] = deque()
        """The last index of each batch from another node, and the node that waits for it, or None for all."""

    def receive(self, request: ForwardRequest, reply: Reply) -> None:
        """Serve a request in the next turn. An overloaded node drops it, and the sender retransmits it."""
        self._driver.in_next_turn(partial(self.serve, request, reply, anyio.current_time()))

    def serve(self, request: ForwardRequest, reply: Reply, received_at: float) -> None:
        """Serve a request from an authenticated sender. Call this only inside a turn."""
        if self._driver.is_leader:
            self._term = self._driver.core.term
        if request.term != self._term:
            return  # no rejection: this node may have appended a copy before it restarted
        if request.commands:
            if self._driver.defers(partial(self.serve, request, reply, received_at)):
                return
            if self._task is None:
                self._append_once(request, reply, received_at)
            else:
                append = partial(self._append_in_term, request, reply, received_at)
                self._task.run_soon(partial(self._driver.between_turns, append))
        elif request.is_read and not self._refusal(request):
            self._start_read(request, reply)
        else:
            reply(self._response(request))

    def _response(self, request: ForwardRequest) -> ForwardResponse:
        return ForwardResponse(request.session, request.number, refusal=self._refusal(request))

    def _refusal(self, request: ForwardRequest) -> str:
        core = self._driver.core
        if request.sender == core.id or request.sender in core.log.membership.members:
            return ""
        return f"{request.sender} is not a member of the Raft cluster"

    def _append_in_term(self, request: ForwardRequest, reply: Reply, received_at: float) -> None:
        if not self._driver.is_leader or self._driver.core.term == request.term:
            self._append_once(request, reply, received_at)

    def _append_once(self, request: ForwardRequest, reply: Reply, received_at: float) -> None:
        core, key = self._driver.core, (request.sender, request.session)
        if (held := self._held_back.get(key)) is not None:
            if held.response.number == request.number:
                held.reply = reply  # a retransmission may come on a new stream
            if held.response.number >= request.number:
                return
            del self._held_back[key]  # its callers have left
        response = self._responses.get(key)
        if response is None or response.number < request.number:
            response = self._response(request)
            before = core.log.last_index
            if not response.refusal:
                self._append_all(request, response, received_at)
            if response.unlogged:
                self._hold_back(request, response, reply)
                return
            if request.sender != core.id and core.log.last_index > before:
                # Any member may wait for a command of the state machine, as for the release of a lock.
                is_system = all(command.startswith(MARK) for command, _ in request.commands)
                self._uncommitted.append((core.log.last_index, request.sender if is_system else None))
        self._responses[key] = response
        reply(response)

    def _hold_back(self, request: ForwardRequest, response: ForwardResponse, reply: Reply) -> None:
        try:
            confirmation = self._driver.read_index(is_local=False)
        except ProposalDropped:  # the driver is overloaded, and the sender retransmits
            return
        [(log_index, _)] = response.outcomes
        held = _HeldBack(response, reply, request.term, log_index, confirmation)
        self._held_back[request.sender, request.session] = held

    def _append_all(self, request: ForwardRequest, response: ForwardResponse, received_at: float) -> None:
        """Append commands up to the first that must wait. The sender repeats all from there, in their order."""
        outcomes = []
        may_skip_log = request.accepts_unlogged and len(request.commands) == 1
        now, task = self._driver.timers.now, self._task
        end = now() + _MAX_EVALUATION

        def is_late() -> bool:
            return now() > end or (task is not None and task.is_spent)

        with suppress(LeaderNotReady):
            for command, context in request.commands:
                appended, error = self._append(command, context, received_at, is_late, may_skip_log=may_skip_log)
                outcomes.append((appended.log_index, error))
                response.taken = appended.taken
                response.unlogged = appended.unlogged
                if appended.taken or (command.startswith(MARK) and is_late()):
                    break
        response.outcomes = outcomes + [(0, "")] * (len(request.commands) - len(outcomes))

    def _append(
        self, command: bytes, context: Context, received_at: float, is_late: Callable[[], bool], *, may_skip_log: bool
    ) -> tuple[Appended, str]:
        """Return a command's place, and the reason of a final rejection."""
        core = self._driver.core
        try:
            appended = self._driver.append(command, context, is_late, may_skip_log=may_skip_log)
        except NotLeader:
            return _REJECTED, ""
        except LeaderNotReady:
            raise
        except ProposalDropped as error:
            return _REJECTED, str(error) if core.transferee is None else ""
        if context and observed.raft is not None and not appended.unlogged:
            from orbit_net._base.observe.raft import EntryPhase  # noqa: PLC0415 - loaded only when observed

            seconds = anyio.current_time() - received_at
            observed.raft.tell(EntryPhase(core.id, appended.log_index, "append", seconds, context))
        return appended, ""

    def _start_read(self, request: ForwardRequest, reply: Reply) -> None:
        pending, waiter, _ = self._reads.get(request.sender, (None, None, None))
        # A retransmission must not restart a slow confirmation.
        if waiter is None or pending != request:
            waiter = self._driver.read_index(is_local=False)  # the sender waits for its own state machine
        self._reads[request.sender] = request, waiter, reply

    def after_turn(self) -> None:
        """Respond to confirmed reads, and send the commit index at once to each node whose caller waits for it."""
        if not (self._reads or self._uncommitted or self._held_back):
            return
        driver = self._driver
        if not driver.is_leader:
            self._reads.clear()
            self._uncommitted.clear()
            self._held_back.clear()
            return
        if self._held_back:
            self._release_unlogged()
        while self._uncommitted and self._uncommitted[0][0] <= driver.core.log.commit:
            _, waiting = self._uncommitted.popleft()
            driver.announce_commit(waiting)
        for sender in [sender for sender, (_, waiter, _) in self._reads.items() if waiter.done]:
            _finish_read(*self._reads.pop(sender))
            driver.announce_commit(sender)

    def _release_unlogged(self) -> None:
        core = self._driver.core
        for key, held in list(self._held_back.items()):
            is_confirmed = held.confirmation.result is not None
            if held.term != core.term or (held.confirmation.done and not is_confirmed):
                del self._held_back[key]
                continue
            if is_confirmed and held.log_index <= core.log.commit:
                del self._held_back[key]
                self._responses[key] = held.response
                held.reply(held.response)
                sender, _ = key
                self._driver.announce_commit(sender)  # its caller returns once the sender has applied that index


def _finish_read(request: ForwardRequest, waiter: PendingRequest, reply: Reply) -> None:
    try:
        outcome = waiter.take(), ""
    except NotLeader:
        return  # the sender repeats the read in the next term
    except ProposalDropped as error:
        outcome = 0, str(error)
    reply(ForwardResponse(request.session, request.number, [outcome]))
