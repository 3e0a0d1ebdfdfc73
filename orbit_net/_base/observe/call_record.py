"""What metrics and traces are told of calls: one record of each, which the call fills as it goes on.

An event for each step costs more than most steps. So whoever observes every call is asked once, when it begins, gives
an observer for it if he wants to know more, and reads at its end what the call has kept. Events are made of the same
(:mod:`orbit_net._base.observe.call_events`), for those who ask for them.
"""

from __future__ import annotations

import logging
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter

if TYPE_CHECKING:
    from collections.abc import MutableSequence, Sequence

    from orbit_net._base.observe.calls import Side
    from orbit_net.status import Status


_log: Final = logging.getLogger("orbit_net.observe")
_failing: Final[dict[type[Any], LogRateLimiter]] = {}


class AttemptRecord(Protocol):
    """One attempt of a call. At a server the call is its only one.

    ``number`` counts from 1; ``previous``, ``transparent`` and ``peer`` are those of
    :class:`~orbit_net.observe.AttemptStarted`. ``waited``: how long after the failure that it follows it has begun;
    None for the first one and for hedges. What is appended to ``fields`` when it begins is sent with it. The bytes of
    messages are counted as they were compressed, and the messages where somebody hears of them. ``status`` and
    ``seconds`` are there at its end.
    """

    number: int
    previous: int
    transparent: bool
    waited: float | None
    peer: Any
    fields: MutableSequence[tuple[bytes, bytes]]
    sent: int
    sent_bytes: int
    received: int
    received_bytes: int
    status: Status
    seconds: float


class CallRecord(Protocol):
    """One call, at a client or at a server.

    When it begins, append to ``observers`` who is to be told the rest; set ``tells`` if he wants to hear of messages,
    too; and have a client send more header fields with each attempt: those in ``added``, as they are. What stands below
    the properties is there at the end.
    """

    side: Side
    observers: list[CallObserver]
    tells: bool
    added: Sequence[tuple[bytes, bytes]]

    @property
    def method(self) -> str:
        """Its path."""

    @property
    def target(self) -> str:
        """That of the channel; "" at a server."""

    @property
    def fields(self) -> Sequence[tuple[bytes, bytes]]:
        """The header fields of the request, at a server."""

    @property
    def registered(self) -> bool:
        """Whether the method is one of few, as in :class:`~orbit_net.observe.CallStarted`."""

    @property
    def peer(self) -> Any:
        """The other end: at a client that of the last attempt, None without one."""

    @property
    def attempts(self) -> Sequence[AttemptRecord]:
        """Those of a client's call, at its end; none at a server."""

    @property
    def last(self) -> AttemptRecord | None:
        """The only attempt, if the call has ended by it: it is told of with the call, and not apart."""

    status: Status
    message: str | None
    seconds: float
    sent_bytes: int
    received_bytes: int


class CallObserver:
    """Is told what becomes of the calls in whose ``observers`` it is: of one, or of many. None of it may block."""

    __slots__ = ()

    def delayed(self) -> None:
        """The call waits for its first stream."""

    def retried(self, delay: float, status: Status) -> None:
        """An attempt has failed with ``status``, and another one follows in ``delay`` seconds."""

    def attempt_begun(self, attempt: AttemptRecord, /) -> None:
        """The headers of an attempt are about to be sent. Client only, as :meth:`attempt_ended`."""

    def attempt_ended(self, attempt: AttemptRecord, /) -> None:
        """An attempt is over, and is not the ``last`` of its call."""

    def message_sent(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """A message was queued, and counted."""

    def message_received(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        """A message was taken, and counted."""

    def ended(self, call: CallRecord, /) -> None:
        """The call is over."""


def log_failure(gate: LogRateLimiter, observer: object, what: str, error: BaseException) -> None:
    """Log what an observer has raised on ``what``, if ``gate`` is open; raise what has to pass."""
    reraise_fatal(error)
    failures = gate.count(monotonic())
    if failures:
        text = "the observer %r failed on %s; times since this was last said: %d"
        _log.error(text, observer, what, failures, exc_info=error)


def failed(observer: object, error: BaseException) -> None:
    """Log what an observer has raised, now and then; raise what :mod:`orbit_net._base.aio.user_errors` lets through."""
    log_failure(_failing.setdefault(type(observer), LogRateLimiter(OUTAGE)), observer, "a call", error)


def fatal(observer: object, error: BaseException) -> BaseException | None:
    """Log what an observer has raised, and return what :func:`failed` would raise."""
    try:
        failed(observer, error)
    except BaseException as last:  # noqa: BLE001 - the caller raises it
        return last
    return None
