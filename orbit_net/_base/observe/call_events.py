"""Converts the low-overhead records of gRPC calls to the events that :mod:`orbit_net.observe` delivers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.observe.call_record import CallObserver
from orbit_net._base.observe.calls import (
    AttemptEnded,
    AttemptStarted,
    CallEnded,
    CallStarted,
    MessageReceived,
    MessageSent,
    PickDelayed,
    RetryScheduled,
    call_numbers,
)

if TYPE_CHECKING:
    from orbit_net._base.observe.call_record import AttemptRecord, CallRecord
    from orbit_net._base.observe.topics import Audience
    from orbit_net.status import Status


class CallEvents(CallObserver):
    """Emits the events of one call to ``audience``. Events without a subscriber are not created."""

    __slots__ = ("_audience", "_method", "_number", "_side", "_target")

    def __init__(self, audience: Audience, call: CallRecord) -> None:
        self._audience = audience
        self._number = next(call_numbers)
        self._side = call.side
        self._method = call.method
        self._target = call.target
        if audience[MessageSent] or audience[MessageReceived]:
            call.tells = True
        # Register first: an observer that sees the start must see the end, even if another one raises SystemExit.
        call.observers.append(self)
        if audience[CallStarted]:
            facts = self._number, self._side, self._method, self._target, call.fields, call.registered
            audience.tell(CallStarted(*facts))

    def delayed(self) -> None:
        """Emit :class:`PickDelayed`."""
        self._audience.tell(PickDelayed(self._number, self._target))

    def retried(self, delay: float, status: Status) -> None:
        """Emit :class:`RetryScheduled`."""
        self._audience.tell(RetryScheduled(self._number, self._method, delay, status))

    def attempt_begun(self, attempt: AttemptRecord) -> None:
        """Emit :class:`AttemptStarted`."""
        if self._audience[AttemptStarted]:
            facts = attempt.number, attempt.previous, attempt.transparent, attempt.peer, attempt.fields
            self._audience.tell(AttemptStarted(self._number, *facts))

    def attempt_ended(self, attempt: AttemptRecord) -> None:
        """Emit :class:`AttemptEnded`."""
        if self._audience[AttemptEnded]:
            facts = attempt.status, attempt.seconds, attempt.sent_bytes, attempt.received_bytes
            self._audience.tell(AttemptEnded(self._number, attempt.number, self._method, self._target, *facts))

    def message_sent(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """Emit :class:`MessageSent`."""
        if self._audience[MessageSent]:
            facts = self._number, self._side, attempt.number, attempt.sent, size, compressed_size
            self._audience.tell(MessageSent(*facts))

    def message_received(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """Emit :class:`MessageReceived`."""
        if self._audience[MessageReceived]:
            facts = self._number, self._side, attempt.number, attempt.received, size, compressed_size
            self._audience.tell(MessageReceived(*facts))

    def ended(self, call: CallRecord) -> None:
        """Emit :class:`CallEnded`, after the end of the last attempt."""
        try:
            if call.last is not None:
                self.attempt_ended(call.last)
        finally:  # every CallStarted gets its CallEnded
            if self._audience[CallEnded]:
                attempts = 1 if self._side == "server" else len(call.attempts)
                how = call.peer, call.status, call.message, call.seconds, attempts
                sizes = call.sent_bytes, call.received_bytes
                facts = self._number, self._side, self._method, self._target, *how, *sizes, call.registered
                self._audience.tell(CallEnded(*facts))
