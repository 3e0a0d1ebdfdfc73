"""Who observes, and how they are told."""

from __future__ import annotations

from functools import partial
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

from orbit_net._base.fork import fork_safe_lock
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.call_record import log_failure
from orbit_net._base.observe.event import Occurrence
from orbit_net._base.observe.topics import Topics, observed
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType

    from orbit_net._base.observe.call_record import CallRecord


_open: list[Observation] = []
_asked: list[CallObservation] = []
_changing: Final = fork_safe_lock()
"""Taken by one thread more than once where the collector ends a call, whose observer then comes or goes."""


@set_module("orbit_net.observe")
class Observer(Protocol):
    """What is told of events: any function of one argument.

    It is called where the thing happens, before anything else does: it must not block. What it raises is logged, once
    a minute, and changes nothing for those who made it happen.
    """

    def __call__(self, event: Any, /) -> object:
        """Take notice of ``event``."""


def observe(observer: Observer, *kinds: type[Occurrence]) -> Observation:
    """Call ``observer`` with each event of one of ``kinds`` from now on, whoever causes it in this process.

    Without ``kinds`` it is told of every event. It hears of the calls that begin from now on, and of these to their
    end, until :meth:`Observation.close`. Raises :class:`~orbit_net.errors.ConfigurationError` for what cannot be
    called, or would have to be awaited, and for a kind that is no event.

    Example::

        with observe(lambda event: print(event.method, event.status.name), CallEnded):
            await GreeterStub(channel).say(Hello(name="Ada"))
    """
    given: tuple[Any, ...] = (observer, *kinds)
    if not callable(given[0]) or iscoroutinefunction(observer):
        raise invalid_argument("observer", observer, "a function that is called with an event, and not awaited")
    for kind in given[1:]:
        if not (isinstance(kind, type) and issubclass(kind, Occurrence)):
            raise invalid_argument("a kind", kind, "a class of events, such as orbit_net.observe.CallEnded")
    observation = Observation(observer, kinds or (Occurrence,))
    with _changing:
        _open.append(observation)
        _announce()
    return observation


def observe_calls(begin: Callable[[CallRecord], object]) -> CallObservation:
    """Call ``begin(call)`` at the beginning of each call: for those to whom an event for each step is too much.

    It may append a :class:`~orbit_net._base.observe.call_record.CallObserver` to the ``observers`` of the call.
    """
    observation = CallObservation(begin)
    with _changing:
        _asked.append(observation)
        _announce()
    return observation


def _announce() -> None:
    """Let the core know who observes which topic."""
    for topic in Topics.__slots__:
        observations = tuple(one for one in _open if topic in one.topics)
        audience = Observers(observations) if observations else None
        if topic != "calls":
            setattr(observed, topic, audience)
        elif audience is None:
            observed.calls = tuple(_asked) or None
        else:
            from orbit_net._base.observe.call_events import CallEvents  # noqa: PLC0415 - not for who observes other things

            # Behind the others: an observer that logs does it in the span that the call has by then.
            observed.calls = (*_asked, CallObservation(partial(CallEvents, audience)))


@set_module("orbit_net.observe")
class Observation:
    """An observer that is told of events until :meth:`close`, or until the end of a ``with`` block."""

    __slots__ = ("_failing", "closed", "kinds", "observer")

    def __init__(self, observer: Observer, kinds: tuple[type[Occurrence], ...]) -> None:
        self.kinds = kinds
        self.observer = observer
        self.closed = False
        self._failing = LogRateLimiter(OUTAGE)

    @property
    def topics(self) -> frozenset[str]:
        """What has to be observed for its sake."""
        return frozenset(topic for kind in self.kinds for topic in kind.topics)

    def failed(self, event: Occurrence, error: BaseException) -> None:
        """Log what the observer has raised, now and then; raise what :mod:`orbit_net._base.aio.user_errors` lets
        through."""
        log_failure(self._failing, self.observer, type(event).__name__, error)

    def close(self) -> None:
        """Tell the observer nothing more, not even the end of what it knows to have begun. May be called again."""
        self.closed = True
        self.observer = _nobody  # an audience that was there when a connection began still has this
        with _changing:
            if self in _open:
                _open.remove(self)
                _announce()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        kinds = ", ".join(kind.__name__ for kind in self.kinds)
        return f"<Observation of {kinds}, closed>" if self.closed else f"<Observation of {kinds} by {self.observer!r}>"


def _nobody(event: Any, /) -> None:
    """Take the place of an observer that has gone."""


class CallObservation:
    """Who is asked at the beginning of each call, until :meth:`close`."""

    __slots__ = ("begin",)

    def __init__(self, begin: Callable[[CallRecord], object]) -> None:
        self.begin = begin

    def close(self) -> None:
        """Ask no more. What observes a call already is told its end. May be called again."""
        self.begin = _nobody  # a call that has arrived before, and begins now, still has this
        with _changing:
            if self in _asked:
                _asked.remove(self)
                _announce()

    def __repr__(self) -> str:
        return f"<CallObservation by {self.begin!r}>"


class Observers(dict[type[Occurrence], tuple[Observation, ...]]):
    """An :class:`Audience`: who wants to know of each class of events, as it is asked for."""

    __slots__ = ("_observations",)

    def __init__(self, observations: tuple[Observation, ...]) -> None:
        # With something in it from the beginning: an audience is true.
        super().__init__({Occurrence: observations})
        self._observations = observations

    def __missing__(self, kind: type[Occurrence]) -> tuple[Observation, ...]:
        found = self[kind] = tuple(one for one in self._observations if issubclass(kind, one.kinds))
        return found

    def tell(self, event: Occurrence) -> None:
        """Tell those who want to know of it, in the order in which they came."""
        for observation in self[type(event)]:
            try:
                observation.observer(event)
            except BaseException as error:  # noqa: BLE001 - a user's code
                observation.failed(event, error)

    def __repr__(self) -> str:
        return f"<Observers: {len(self._observations)}>"
