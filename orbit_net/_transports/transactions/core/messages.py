"""The messages of two-phase commit, between coordinators and participants."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, Self, TypeAlias, TypeVar, cast

from orbit_net._base.log.escape import quoted
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json, write_exact_keys, write_json
from orbit_net._base.validation import Seconds, invalid_argument, seconds, settle
from orbit_net._transports.common.model.frozen import builder, list_builder, quick_constructor, replacer
from orbit_net._transports.transactions.core.texts import check_actor, check_name, encodable
from orbit_net._transports.transactions.transaction_id import TransactionId, name_of
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence


_MAX_SECONDS: Final = (1 << 63) / 1_000


@set_module("orbit_net.transactions")
class VoteKind(IntEnum):
    """A participant's possible votes in the prepare phase of two-phase commit. The values match the protobuf enum."""

    YES = 0
    NO = 1
    UNCERTAIN = 2


@set_module("orbit_net.transactions")
class StateKind(IntEnum):
    """The possible states of a transaction. The values match the protobuf enum."""

    PREPARING = 0
    PREPARED = 1
    COMMITTING = 2
    COMMITTED = 3
    ABORTING = 4
    ABORTED = 5
    TIMED_OUT = 6
    FAILED = 7
    UNKNOWN = 100

    @property
    def commits(self) -> bool:
        """Whether this transaction state means that the decision is to commit. False for FAILED and UNKNOWN."""
        return self in (StateKind.COMMITTING, StateKind.COMMITTED)

    @property
    def aborts(self) -> bool:
        """Whether this transaction state means that the decision is to abort. False for FAILED and UNKNOWN."""
        return self in (StateKind.ABORTING, StateKind.ABORTED, StateKind.TIMED_OUT)


class _AbortScope:
    """The slot of :func:`abort_of_all`. As a field, it would change what ``astuple`` and ``asdict`` return."""

    __slots__ = ("_abort_sent_to_all",)

    if TYPE_CHECKING:  # get_type_hints() must not list it either
        _abort_sent_to_all: bool


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class TransactionState(_AbortScope):
    """The state of a transaction, with optional human-readable ``details``."""

    kind: StateKind
    details: str | None = None

    def __str__(self) -> str:
        return self.kind.name if self.details is None else f"{self.kind.name}: {self.details}"


def abort_of_all(reason: str | None) -> TransactionState:
    """Return the state of a manual transaction whose Abort has been sent to every prepared actor."""
    state = TransactionState(StateKind.ABORTING, reason)
    object.__setattr__(state, "_abort_sent_to_all", True)
    return state


def is_abort_of_all(state: TransactionState) -> bool:
    """Return whether a state is from :func:`abort_of_all`. A copy is not, and so proves less."""
    return getattr(state, "_abort_sent_to_all", False)


class _RefusalMark:
    """The slots of :mod:`.refusals`. As fields, they would change how votes compare."""

    __slots__ = ("_is_outage", "_is_refusal")
    if TYPE_CHECKING:  # otherwise they would be among the type hints of a vote
        _is_outage: bool
        _is_refusal: bool


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class TransactionVote(_RefusalMark):
    """A participant's vote in two-phase commit (yes, no or uncertain), with its reason.

    An UNCERTAIN vote asks the coordinator to send the Prepare again. After a ``retryable`` no, a new attempt at the
    transaction may succeed. ``state`` is the actor's state as JSON, if the transaction asked to read it.
    """

    kind: VoteKind
    reason: str | None = None
    retryable: bool = False
    state: str | None = None

    @classmethod
    def yes(cls, state: str | None = None) -> Self:
        """Return a yes vote, which guarantees that the participant can commit."""
        return cls(VoteKind.YES, state=state)

    @classmethod
    def no(cls, reason: str, *, retryable: bool = False) -> Self:
        """Return a no vote: the participant cannot commit and has discarded the transaction."""
        return cls(VoteKind.NO, reason, retryable)

    def __str__(self) -> str:
        return self.kind.name if self.reason is None else f"{self.kind.name}: {self.reason}"


PLAIN_YES: Final = TransactionVote.yes()
"""The vote without a state, for which a response only sets ``agreed``."""


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class TransactionOperation:
    """One operation of a transaction, on one actor.

    The data is copied through JSON, so a tuple becomes a list.

    Args:
        operation_id: An ID that is unique within the transaction.
        target_actor: The participant.
        operation_type: The name of the operation, as the actor's type defines it.
        operation_data: Its argument, a JSON value.
        compensation_data: A JSON description of how to undo it after a commit; see :meth:`compensating`.

    Raises:
        ConfigurationError: A name is empty, has a lone surrogate or has over 1,000,000 characters. Or the data is not
            JSON-serialisable, or has a key that is not a string.
    """

    operation_id: str
    target_actor: AddressableReference
    operation_type: str
    operation_data: Any = None
    compensation_data: Any = None
    data_text: str = field(init=False, repr=False, compare=False)
    compensation_text: str | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        self._check()
        data = json_of("TransactionOperation.operation_data", self.operation_data, write_exact_keys)
        undo = self.compensation_data
        if undo is not None:
            undo = json_of("TransactionOperation.compensation_data", undo, write_exact_keys)
        self._read(data, undo)

    @classmethod
    def from_json(
        cls,
        operation_id: str,
        target_actor: AddressableReference,
        operation_type: str,
        operation_data: str,
        compensation_data: str | None = None,
    ) -> Self:
        """Create an operation from data that is already JSON text. Raises :class:`ValueError` for invalid JSON."""
        operation = cls.__new__(cls)
        fields = ("operation_id", operation_id), ("target_actor", target_actor), ("operation_type", operation_type)
        for name, value in fields:
            object.__setattr__(operation, name, value)
        cls._check(operation)
        cls._read(operation, encodable(operation_data), encodable(compensation_data))
        return operation

    def _check(self) -> None:
        _check_text("operation_id", self.operation_id)
        check_target(self.target_actor, self.operation_type)

    def _read(self, data: str, undo: str | None) -> None:
        """Store the JSON text and its parsed form, which is a private copy equal to what participants see."""
        object.__setattr__(self, "data_text", data)
        object.__setattr__(self, "operation_data", read_json(data))
        object.__setattr__(self, "compensation_text", undo)
        object.__setattr__(self, "compensation_data", None if undo is None else read_json(undo))

    def compensating(self, operation_id: str) -> TransactionOperation:
        """Return the operation that undoes this one after its commit, for use in a new transaction.

        Its type is the ``action`` key of ``compensation_data``, and its data is the remaining keys. Raises
        :class:`ConfigurationError` if there is no ``action``.
        """
        given = self.compensation_data
        if not isinstance(given, dict) or not isinstance(given.get("action"), str):
            text = f"the compensation of operation {quoted(self.operation_id)} has no action: {quoted(given)}"
            raise ConfigurationError(text)
        data = {name: value for name, value in given.items() if name != "action"}
        return TransactionOperation(operation_id, self.target_actor, given["action"], data)


def check_target(actor: Any, operation_type: Any) -> None:
    """Raise :class:`ConfigurationError` unless an operation can have this actor and type."""
    _check_text("operation_type", operation_type)
    if not isinstance(actor, AddressableReference):
        raise ConfigurationError(f"TransactionOperation.target_actor is {actor!r}; it must be an AddressableReference")
    check_actor("target_actor", actor)


def _check_text(name: str, value: Any) -> None:
    if not isinstance(value, str) or not value:
        raise ConfigurationError(f"TransactionOperation.{name} is {value!r}; it must be a non-empty string")
    check_name(name, value)


def json_of(field: str, value: Any, write: Callable[[Any], str] = write_json) -> str:
    """Return compact JSON. Raises :class:`ConfigurationError`, naming ``field``, if the value is not serialisable."""
    try:
        return write(value)
    except (TypeError, ValueError) as error:
        raise invalid_argument(field, value, f"a JSON value: {error}") from None


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Prepare:
    """The coordinator's request that participants prepare their operations and vote within ``timeout`` seconds.

    It may hold the operations of several participants. Each takes its own, in order.
    """

    transaction_id: TransactionId
    operations: tuple[TransactionOperation, ...]
    timeout: Seconds = seconds(30.0)

    def __post_init__(self) -> None:
        object.__setattr__(self, "operations", tuple(self.operations))
        settle(self, "timeout", zero=True)
        if self.timeout >= _MAX_SECONDS:
            raise invalid_argument("Prepare.timeout", self.timeout, f"below {_MAX_SECONDS:g} seconds")

    def operations_of(self, targets: Iterable[AddressableReference]) -> tuple[TransactionOperation, ...]:
        """Return the operations of the given participants, in order."""
        return split(self, [set(map(name_of, targets))])[0].operations

    def for_each(self, targets: Sequence[AddressableReference]) -> list[Prepare]:
        """Return one Prepare per participant, each with only that participant's operations."""
        return split(self, [(name_of(target),) for target in targets])


@set_module("orbit_net.transactions")
@quick_constructor
@dataclass(frozen=True, slots=True)
class Vote:
    """A participant's two-phase commit vote, sent to the coordinator in response to :class:`Prepare`."""

    transaction_id: TransactionId
    participant: AddressableReference
    vote: TransactionVote


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Commit:
    """The coordinator's decision to commit a transaction."""

    transaction_id: TransactionId


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Abort:
    """The coordinator's decision to abort a transaction, with its reason."""

    transaction_id: TransactionId
    reason: str = ""


@set_module("orbit_net.transactions")
@quick_constructor
@dataclass(frozen=True, slots=True)
class Acknowledge:
    """A participant's response to a commit or abort decision: it was applied, or the reason why it never can be."""

    transaction_id: TransactionId
    participant: AddressableReference
    success: bool = True
    error: str | None = None


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class QueryStatus:
    """A request for the state of a transaction. A coordinator or a participant may send it."""

    transaction_id: TransactionId


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class StatusResponse:
    """The state of a transaction, sent in response to :class:`QueryStatus`."""

    transaction_id: TransactionId
    state: TransactionState


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Read:
    """A transaction coordinator's request for an actor's committed state. It does not lock the actor."""

    transaction_id: TransactionId


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class ActorState:
    """The response to a transaction's :class:`Read`: the actor's committed state as JSON.

    ``is_initial`` is whether the actor has no stored state yet.
    """

    transaction_id: TransactionId
    state: str
    is_initial: bool = False


TransactionMessage: TypeAlias = (
    Prepare | Vote | Commit | Abort | Acknowledge | QueryStatus | StatusResponse | Read | ActorState
)
"""Any message of two-phase commit."""

Message = TypeVar("Message", bound=TransactionMessage)

new_acknowledges: Final = list_builder(Acknowledge)
new_votes: Final = list_builder(Vote)
new_operation: Final = cast(  # unlike the constructor, it also takes the two JSON texts
    "Callable[[str, AddressableReference, str, Any, Any, str, str | None], TransactionOperation]",
    builder(TransactionOperation),
)
_with_operations: Final = replacer(Prepare, "operations")


def split(message: Message, groups: Sequence[Iterable[tuple[str, str]]]) -> list[Message]:
    """Return the message for each group of distinct actor names. A Prepare keeps only that group's operations."""
    if not isinstance(message, Prepare):
        return [message] * len(groups)
    kept: list[list[TransactionOperation]] = []
    # The keys 42 and "42" have the same name, and may be in different groups.
    receivers: dict[tuple[str, str], list[list[TransactionOperation]]] = {}
    for group in groups:
        own: list[TransactionOperation] = []
        kept.append(own)
        for name in group:
            receivers.setdefault(name, []).append(own)
    for operation in message.operations:
        for own in receivers.get(name_of(operation.target_actor), ()):
            own.append(operation)
    total = len(message.operations)
    parts = [message if len(own) == total else _with_operations(message, tuple(own)) for own in kept]
    return cast("list[Message]", parts)
