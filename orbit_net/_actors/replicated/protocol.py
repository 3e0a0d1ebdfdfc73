"""The requests of actors to the Raft leader, and their outcomes. Each is a JSON array in the log, led by its kind."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TypeAlias

from orbit_net._transports.common.model.reference import reference_for
from orbit_net._transports.common.replication import Evaluation, Route
from orbit_net.model import AddressableReference, Int32Key

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.common.replication import Read, Routes

WOULD_REPEAT: Final = "orbit_net: would repeat"
"""The platform of a reminder's call that was refused, because a retry of the reminder would apply it again."""
NOT_KEPT: Final = "the call was applied, but its result was too large to keep for a retry"
"""The description of the failure that stands for such a result. In place of classes, it has the result's digest."""


class Lane(NamedTuple):
    """The place of a call that a proxy retries. A proxy has one call at a time in each lane.

    Attributes:
        row: Stores the lane's last outcome, as a :class:`LaneRow`.
        is_derived: Whether an actor on an ``OrbitNode`` makes the call, with a key derived from its own call's.
    """

    row: str
    sequence: int
    is_retry: bool
    is_derived: bool


class LaneRow(NamedTuple):
    """The last stored call of a lane. ``outcome`` is the result of :func:`encode_outcome`."""

    sequence: int
    key_time: int
    outcome: Any


class CallRequest(NamedTuple):
    """Runs a method. Its outcome is the result's JSON, :class:`Failed`, :class:`Lack`, :class:`Held` or None.

    Attributes:
        key: The result of :func:`key_field`.
        arguments: Their JSON.
        tags: Those of the header.
        lane: The fields of a :class:`Lane`, for a call that a proxy retries.
        member: The member whose calls of this actor keep their order, or empty.
        resumes: The row of the held actor for which the call has waited as the first of its line, or False.
        is_of_reminder: Whether a reminder that may wait makes it, without an idempotency key.
    """

    kind: Literal["call"]
    actor_type: str
    key: Any
    method: str
    arguments: str
    tags: str
    lane: Sequence[Any] | None
    member: str
    resumes: str | bool
    is_of_reminder: bool = False

    def encoded(self) -> Sequence[Any]:
        """Return the items to send. A leader of 0.14.0 does not know the last, which only a leader itself sets."""
        return self if self.is_of_reminder else self[:-1]

    def reference(self) -> AddressableReference:
        """Return the called actor."""
        if isinstance(self.key, list):
            return AddressableReference(self.actor_type, Int32Key(*self.key))
        return reference_for(self.actor_type, self.key)


def key_field(reference: AddressableReference) -> Any:
    """Return an actor's key for a request: its value, or a list of that for 32 bits."""
    key = reference.key
    if isinstance(key, Int32Key):
        return [key.key]
    return getattr(key, "key", None)


class RemindRequest(NamedTuple):
    """Fires the first reminder of the actor with this ID in one step: if it is due, and transactional or ``name``.

    Its outcome is :class:`Fired`, :class:`Lack`, :class:`Held` or None.
    """

    kind: Literal["remind"]
    actor: str
    name: str | None = None


class Failed(NamedTuple):
    """The call has failed, with these fields of an ``InvocationFailure``."""

    description: str
    platform: str
    classes: str


class Lack(NamedTuple):
    """The leader does not have the code that the request needs. The class needs at least ``version``."""

    actor_type: str
    method: str
    version: int = 0


class Held(NamedTuple):
    """The leader has turned the request away, because a reminder holds the actor in this row."""

    row: str


class Fired(NamedTuple):
    """The reminder has run. ``due`` is in milliseconds since the epoch, and ``failure`` is None if it has succeeded."""

    name: str
    method: str
    due: int
    failure: str | None


ActorOutcome: TypeAlias = str | Failed | Lack | Held | Fired | None
"""None means that nothing has run: the leader is starting, or no reminder is due."""

_OUTCOMES: Final[dict[str, Any]] = {"failed": Failed, "lacks": Lack, "held": Held, "fired": Fired}
_KINDS: Final = {outcome: kind for kind, outcome in _OUTCOMES.items()}


def encode_outcome(outcome: ActorOutcome) -> Any:
    """Return the JSON value of an outcome."""
    if isinstance(outcome, tuple):
        return [_KINDS[type(outcome)], *outcome]
    return outcome


def decode_outcome(value: Any) -> ActorOutcome:
    """Invert :func:`encode_outcome`."""
    if value is None or isinstance(value, str):
        return value
    kind, *fields = value
    outcome: ActorOutcome = _OUTCOMES[kind](*fields)
    return outcome


def _call_without_classes(call: CallRequest, read: Read) -> Evaluation:
    return Evaluation(False, [_KINDS[Lack], call.actor_type, call.method])


def _remind_without_classes(request: RemindRequest, read: Read) -> Evaluation:
    return Evaluation(False)


ROUTES_WITHOUT_CLASSES: Final[Routes] = {
    "call": Route(CallRequest, _call_without_classes),
    "remind": Route(RemindRequest, _remind_without_classes),
}
"""For a leader without ``actors``. Its outcome makes the caller move the leadership to a voter that has the class."""
