"""Registration of observers and dispatch of events to them."""

from __future__ import annotations

from functools import partial
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

from orbit_net._base.fork import fork_safe_lock, notice_fork
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.call_record import log_failure
from orbit_net._base.observe.event import Event
from orbit_net._base.observe.topics import Topics, observed
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType

    from orbit_net._base.observe.call_record import CallRecord

    Counter = Callable[[type[Event], tuple[str, ...], float], None]
    """Takes the class, the labels and the seconds of an event that was not created."""


_open: list[Observation] = []
_call_observations: list[CallObservation] = []
_changing: Final = fork_safe_lock()
"""Reentrant: garbage collection may end a call whose observer then subscribes or unsubscribes."""


@set_module("orbit_net.observe")
class Observer(Protocol):
    """A callback that :func:`observe` calls with events about gRPC calls, connections, actors or Raft.

    It is called synchronously where the event occurs, and must not block. Its exceptions are logged, at most once a
    minute, and do not affect the observed operation.
    """

    def __call__(self, event: Any, /) -> object:
        """Receive one event, such as the end of a gRPC call. Must not block."""


def observe(observer: Observer, *kinds: type[Event]) -> Observation:
    """Call ``observer`` with every event of the given classes in this process, or with all events if none is given.

    It receives the events of calls that start from now on, until :meth:`Observation.close`. Raises
    :class:`~orbit_net.errors.ConfigurationError` if ``observer`` is not a plain function or a kind is not an event
    class.

    Example::

        with observe(lambda event: print(event.method, event.status.name), CallEnded):
            await GreeterStub(channel).say(Hello(name="Ada"))
    """
    given: tuple[Any, ...] = (observer, *kinds)
    if not callable(given[0]) or iscoroutinefunction(observer):
        raise invalid_argument("observer", observer, "a function that is called with an event, and not awaited")
    for kind in given[1:]:
        if not (isinstance(kind, type) and issubclass(kind, Event)):
            raise invalid_argument("a kind", kind, "a class of events, such as orbit_net.observe.CallEnded")
    return _subscribe(Observation(observer, kinds or (Event,)))


def observe_or_count(observer: Observer, counter: Counter, *kinds: type[Event]) -> Observation:
    """Subscribe metrics. While a topic has no other kind of subscriber, its frequent events go to ``counter`` instead.

    Creating the four events of an actor's invocation would take a fifth of a local call.
    """
    return _subscribe(_CountingObservation(observer, kinds, counter))


def _subscribe(observation: Observation) -> Observation:
    notice_fork()
    with _changing:
        _open.append(observation)
        _publish()
    return observation


def observe_calls(begin: Callable[[CallRecord], object]) -> CallObservation:
    """Call ``begin(record)`` at the start of each call. Cheaper than events.

    ``begin`` may append a :class:`~orbit_net._base.observe.call_record.CallObserver` to ``record.observers``.
    """
    observation = CallObservation(begin)
    notice_fork()
    with _changing:
        _call_observations.append(observation)
        _publish()
    return observation


def _publish() -> None:
    """Publish the current subscribers of each topic in ``observed``."""
    for topic in Topics.__slots__:
        observations = tuple(one for one in _open if topic in one.topics)
        audience = Observers(observations) if observations else None
        if topic != "calls":
            setattr(observed, topic, audience)
        elif audience is None:
            observed.calls = tuple(_call_observations) or None
        else:
            from orbit_net._base.observe.call_events import CallEvents  # noqa: PLC0415 - only needed for call events

            # Last, so that an observer that logs runs inside the call's tracing span.
            observed.calls = (*_call_observations, CallObservation(partial(CallEvents, audience)))


@set_module("orbit_net.observe")
class Observation:
    """A subscription to events. It lasts until :meth:`close` or the end of its ``with`` block."""

    __slots__ = ("_failing", "closed", "kinds", "observer")

    def __init__(self, observer: Observer, kinds: tuple[type[Event], ...]) -> None:
        self.kinds = kinds
        self.observer = observer
        self.closed = False
        self._failing = LogRateLimiter(OUTAGE)

    @property
    def topics(self) -> frozenset[str]:
        """The topics (groups of related events) that are emitted because of this subscription."""
        return frozenset(topic for kind in self.kinds for topic in kind.topics)

    def failed(self, event: Event, error: BaseException) -> None:
        """Log an exception that the observer raised while handling ``event``, at most once a minute.

        KeyboardInterrupt and SystemExit are re-raised.
        """
        log_failure(self._failing, self.observer, type(event).__name__, error)

    def close(self) -> None:
        """Unsubscribe the observer. It gets no further events, not even for calls in progress. Idempotent."""
        self.closed = True
        self.observer = _ignore  # open connections still reference this subscription
        notice_fork()
        with _changing:
            if self in _open:
                _open.remove(self)
                _publish()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        kinds = ", ".join(kind.__name__ for kind in self.kinds)
        return f"<Observation of {kinds}, closed>" if self.closed else f"<Observation of {kinds} by {self.observer!r}>"


class _CountingObservation(Observation):
    """A subscription of metrics, which can also take counts in place of events."""

    __slots__ = ("counter",)

    def __init__(self, observer: Observer, kinds: tuple[type[Event], ...], counter: Counter) -> None:
        super().__init__(observer, kinds)
        self.counter: Counter | None = counter

    def close(self) -> None:
        """Unsubscribe the observer and the counter."""
        self.counter = None
        super().close()


def _ignore(event: Any, /) -> None:
    """Stand in for an unsubscribed observer."""


class CallObservation:
    """A subscription to call records. It lasts until :meth:`close`."""

    __slots__ = ("begin",)

    def __init__(self, begin: Callable[[CallRecord], object]) -> None:
        self.begin = begin

    def close(self) -> None:
        """Unsubscribe from new calls. Observers that are attached to a call still see its end. Idempotent."""
        self.begin = _ignore  # a call that has arrived but not started still references this subscription
        notice_fork()
        with _changing:
            if self in _call_observations:
                _call_observations.remove(self)
                _publish()

    def __repr__(self) -> str:
        return f"<CallObservation by {self.begin!r}>"


class Observers(dict[type[Event], tuple[Observation, ...]]):
    """An :class:`Audience`: maps each event class to its subscriptions, computed on first use."""

    __slots__ = ("_counting", "_observations", "only_counts")

    def __init__(self, observations: tuple[Observation, ...]) -> None:
        # Never empty, so that an audience is truthy.
        super().__init__({Event: observations})
        self._observations = observations
        self._counting = [one for one in observations if isinstance(one, _CountingObservation)]
        self.only_counts = len(self._counting) == len(observations)

    def __missing__(self, kind: type[Event]) -> tuple[Observation, ...]:
        found = self[kind] = tuple(one for one in self._observations if issubclass(kind, one.kinds))
        return found

    def tell(self, event: Event) -> None:
        """Pass an event to its subscribers, in the order of subscription."""
        for observation in self[type(event)]:
            try:
                observation.observer(event)
            except BaseException as error:  # noqa: BLE001 - user code
                observation.failed(event, error)

    def count(self, kind: type[Event], labels: tuple[str, ...], seconds: float) -> None:
        """Pass the labels and the seconds of an event to the counters that are still subscribed."""
        for observation in self._counting:
            if (counter := observation.counter) is not None:
                counter(kind, labels, seconds)

    def __repr__(self) -> str:
        return f"<Observers: {len(self._observations)}>"
