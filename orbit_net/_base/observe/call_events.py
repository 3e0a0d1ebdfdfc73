"""The events of calls, made of their records for those who observe events."""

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
    """Tells ``audience`` of one call. Nothing is made that nobody wants."""

    __slots__ = ("_audience", "_method", "_number", "_side", "_target")

    def __init__(self, audience: Audience, call: CallRecord) -> None:
        self._audience = audience
        self._number = next(call_numbers)
        self._side = call.side
        self._method = call.method
        self._target = call.target
        if audience[MessageSent] or audience[MessageReceived]:
            call.tells = True
        # First of all: who is told that a call begins is told its end, though another one ends the program now.
        call.observers.append(self)
        if audience[CallStarted]:
            facts = self._number, self._side, self._method, self._target, call.fields, call.registered
            audience.tell(CallStarted(*facts))

    def delayed(self) -> None:
        """Tell of the wait for a stream."""
        self._audience.tell(PickDelayed(self._number, self._target))

    def retried(self, delay: float, status: Status) -> None:
        """Tell of a failed attempt."""
        self._audience.tell(RetryScheduled(self._number, self._method, delay, status))

    def attempt_begun(self, attempt: AttemptRecord) -> None:
        """Tell that an attempt begins."""
        if self._audience[AttemptStarted]:
            facts = attempt.number, attempt.previous, attempt.transparent, attempt.peer, attempt.fields
            self._audience.tell(AttemptStarted(self._number, *facts))

    def attempt_ended(self, attempt: AttemptRecord) -> None:
        """Tell that an attempt is over."""
        if self._audience[AttemptEnded]:
            facts = attempt.status, attempt.seconds, attempt.sent_bytes, attempt.received_bytes
            self._audience.tell(AttemptEnded(self._number, attempt.number, self._method, self._target, *facts))

    def message_sent(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """Tell of a message."""
        if self._audience[MessageSent]:
            facts = self._number, self._side, attempt.number, attempt.sent, size, compressed_size
            self._audience.tell(MessageSent(*facts))

    def message_received(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """Tell of a message."""
        if self._audience[MessageReceived]:
            facts = self._number, self._side, attempt.number, attempt.received, size, compressed_size
            self._audience.tell(MessageReceived(*facts))

    def ended(self, call: CallRecord) -> None:
        """Tell the end."""
        try:
            if call.last is not None:
                self.attempt_ended(call.last)
        finally:  # whatever that was: who knows of a beginning is told the end
            if self._audience[CallEnded]:
                attempts = 1 if self._side == "server" else len(call.attempts)
                how = call.peer, call.status, call.message, call.seconds, attempts
                sizes = call.sent_bytes, call.received_bytes
                facts = self._number, self._side, self._method, self._target, *how, *sizes, call.registered
                self._audience.tell(CallEnded(*facts))
