"""The base class of actors with state, typed methods, timers and reminders."""

from __future__ import annotations

import inspect
from datetime import UTC, datetime, timedelta
from functools import wraps
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, TypeVar, overload

from orbit_net._actors.classes.argument_versions import parameter_versions
from orbit_net._actors.classes.current_reminder import CurrentReminder, next_attempt_of
from orbit_net._actors.classes.definition import TRANSACTIONAL
from orbit_net._actors.classes.results import result_shape
from orbit_net._actors.classes.turn import Turn
from orbit_net._base.public import set_module
from orbit_net._base.validation import duration
from orbit_net._transports.streams.chain import calling
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from uuid import UUID

    from typing_extensions import TypeVar as DefaultedTypeVar

    from orbit_net._actors.classes.turn import Owner
    from orbit_net._base.validation import Timeout
    from orbit_net.model import AddressableReference, Key

    State = DefaultedTypeVar("State", default=None)
else:
    State = TypeVar("State")

Other = TypeVar("Other")
Function = TypeVar("Function", bound="Callable[..., Awaitable[Any]]")


def transactional(function: Function) -> Function:
    """Make all state changes of an :class:`Actor` method, and of the actors it calls, atomic and serializable.

    The method runs again after a conflict, so it should have no effects other than on state, reminders and timers. If
    any of its calls to an :class:`Actor` fails, nothing changes, even if the method catches the error. Called within a
    transaction, it joins that one. Called directly by another method of its actor, it makes the rest of that turn a
    transaction as soon as it calls an actor. If it raises after a change, the turn fails even if the error is caught.
    """

    @wraps(function)
    async def method(*positional: Any, **named: Any) -> Any:
        turn = calling.get()
        if not isinstance(turn, Turn) or turn.over:
            return await function(*positional, **named)
        with turn.atomically(function.__name__):
            return await function(*positional, **named)

    marked: Any = method if inspect.iscoroutinefunction(function) else function
    setattr(marked, TRANSACTIONAL, True)
    return marked  # type: ignore[no-any-return]


class _RunningReminder:
    """The attribute ``reminder``. Unlike a property, it gives way to an instance's own attribute of that name."""

    @overload
    def __get__(self, actor: None, kind: type) -> Self: ...

    @overload
    def __get__(self, actor: Actor[Any], kind: type) -> CurrentReminder | None: ...

    def __get__(self, actor: Actor[Any] | None, kind: type) -> Self | CurrentReminder | None:
        if actor is None:
            return self
        turn = calling.get()
        if not isinstance(turn, Turn) or turn.reminder is None or turn.owner is not _owner(actor):
            return None
        return next_attempt_of(*turn.reminder)


@set_module("orbit_net.actors")
class Actor(Generic[State]):
    """An actor whose state is saved before each response, and whose arguments and results follow their annotations.

    ``State`` is a dataclass with defaults for all fields, or a protobuf message. A subclass of the bare ``Actor`` has
    no state and no reminders. All changes made through this class take effect when the turn succeeds, or not at all.

    Example::

        class Wallet(Actor[Purse]):
            async def deposit(self, amount: Decimal) -> Decimal:
                self.state.balance += amount
                return self.state.balance
    """

    schema_version: ClassVar[int] = 1
    """Stored with the state. Raise it when old state needs converting, and add one of :attr:`upgrade_steps`."""

    upgrade_steps: ClassVar[Mapping[int, Callable[[Any], Any] | None]] = MappingProxyType({})
    """For each earlier schema version, a function that takes the state's JSON and returns that of the next version.

    None retires a version and all before it: an actor that is still stored in one of them fails, and stays intact.
    """

    reminder = _RunningReminder()
    """The :class:`CurrentReminder` in a reminder's turn. It is None in any call, also in one that a reminder makes."""

    _orbit_owner: Owner | None = None

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        # The methods that have been called so far may take or return the state of this class.
        parameter_versions.cache_clear()
        result_shape.cache_clear()

    def __init__(self, reference: AddressableReference | None = None) -> None:
        """A subclass's constructor takes the actor's reference or nothing, and need not call this one."""

    @property
    def state(self) -> State:
        """The actor's state. Each turn and hook has an object of its own: change it in place, or assign to it."""
        turn = calling.get()
        if not isinstance(turn, Turn) or turn.owner is not self._orbit_owner or turn.over:  # hot path: it is
            turn = _turn(self)
        state: State = turn.state
        return state

    @state.setter
    def state(self, state: State) -> None:
        _turn(self).state = state

    @property
    def key(self) -> str | int | None:
        """The actor's key: a string also for a UUID, and None for a singleton."""
        return getattr(_owner(self).reference.key, "key", None)

    def now(self) -> datetime:
        """Return the time in UTC on the clock of reminders, which is virtual in the ``actor_cluster`` fixture."""
        return datetime.fromtimestamp(_owner(self).clock(), UTC)

    def actor(
        self,
        actor_class: type[Other],
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotency_key: str | None = None,
    ) -> Other:
        """Return a typed proxy of another actor; see :meth:`ActorNode.actor`."""
        owner = _owner(self)
        try:
            proxy: Other = owner.proxy(actor_class, key, timeout, idempotency_key)
        except ConfigurationError as error:
            if (turn := calling.get()) is not None:
                turn.note_invalid_call("another actor", error)
            raise
        return proxy

    def delete_state(self) -> None:
        """Delete the state and all reminders. ``state`` then has its default value."""
        _turn(self).delete()

    def deactivate(self) -> None:
        """Deactivate the actor after this turn. The next invocation activates it again."""
        _turn(self).deactivate()

    def set_reminder(
        self,
        name: str,
        method: Callable[..., Awaitable[object]],
        *arguments: Any,
        after: float | timedelta | None = None,
        at: datetime | None = None,
        every: float | timedelta | None = None,
    ) -> None:
        """Save a reminder with the state, replacing any of that name. It fires at least once, and activates the actor.

        Args:
            name: Identifies the reminder within this actor.
            method: An async method of this actor, such as ``self._expire``. It is stored by name.
            arguments: The method's arguments.
            after: The delay until it first fires, in seconds or as a timedelta. The default is ``every``.
            at: The time at which it first fires, with a time zone, instead of ``after``. If that has passed, it fires
                once immediately, and a period still counts from ``at``.
            every: The period in elapsed time, if it repeats. Periods that were missed entirely are skipped.
        """
        turn = _turn(self)
        if at is not None:
            if after is not None or getattr(at, "tzinfo", None) is None:
                raise ConfigurationError("'at' must be a datetime with a time zone, and excludes 'after'")
            after = 0.0
        delay, period = _schedule(after, every)
        timestamp = None if at is None else at.timestamp()
        turn.set_reminder(_name(name), _method_name(self, method), arguments, delay, period, at=timestamp)

    def cancel_reminder(self, name: str) -> bool:
        """Cancel a reminder, and return whether it existed."""
        return _turn(self).cancel_reminder(name)

    def set_timer(
        self,
        name: str,
        method: Callable[..., Awaitable[object]],
        *arguments: Any,
        after: float | timedelta | None = None,
        every: float | timedelta | None = None,
    ) -> None:
        """Start a timer, replacing any of that name. It is not saved, and neither keeps nor makes the actor active.

        The arguments are those of :meth:`set_reminder`. ``every`` counts from the end of the previous tick.
        """
        _turn(self).set_timer(_name(name), _method_name(self, method), arguments, *_schedule(after, every))

    def cancel_timer(self, name: str) -> None:
        """Cancel a timer, if it exists."""
        _turn(self).cancel_timer(name)


def attach(actor: Actor[Any], owner: Owner) -> None:
    """Give a new instance the part of the node that runs it."""
    actor._orbit_owner = owner  # noqa: SLF001 - this module's class


def _owner(actor: Actor[Any]) -> Owner:
    # During the constructor, the instance is not yet attached to its activation.
    return actor._orbit_owner or _turn(actor).owner  # noqa: SLF001 - this module's class


def _turn(actor: Actor[Any]) -> Turn:
    turn = calling.get()
    own = actor._orbit_owner  # noqa: SLF001 - this module's class
    if not isinstance(turn, Turn) or turn.over or own not in (None, turn.owner):
        raise ConfigurationError(
            f"the state, reminders and timers of {type(actor).__name__} are available only during its own turns; "
            "call it through a proxy, and use a reminder for background work"
        )
    return turn


def _name(name: object) -> str:
    if not isinstance(name, str):
        raise ConfigurationError(f"the name of a timer or reminder must be a string, not {type(name).__name__}")
    return name


def _method_name(actor: object, method: Any) -> str:
    name: str = getattr(method, "__name__", "")
    if inspect.iscoroutine(method):
        method.close()
        raise ConfigurationError(
            f"a timer or reminder needs a method, not its call: pass self.{name}, then its arguments"
        )
    for attribute in (name, *(f"_{kind.__name__.lstrip('_')}{name}" for kind in type(actor).__mro__)):  # or mangled
        if name and getattr(actor, attribute, None) == method:
            return attribute
    raise ConfigurationError(
        f"a timer or reminder needs a method of its own actor, such as self._expire, not {name or type(method)}"
    )


def _schedule(after: float | timedelta | None, every: float | timedelta | None) -> tuple[float, float | None]:
    period = None if every is None else duration("every", every)
    if isinstance(after, timedelta):
        after = max(after, timedelta())  # the time until a deadline that has passed
    if after is not None:
        return duration("after", after, zero=True), period
    if period is None:
        raise ConfigurationError("a timer or reminder needs a time: pass 'after', 'every' or, for a reminder, 'at'")
    return period, period
