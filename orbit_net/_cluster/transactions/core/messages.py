"""What coordinators and participants say to each other."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, Self, TypeAlias

from orbit_net._base.deprecation import RenamedMember, renamed_keywords
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._base.validation import Seconds, invalid_argument, seconds, settle
from orbit_net._cluster.transactions.transaction_id import TransactionId, as_text
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


_MOST_SECONDS: Final = (1 << 63) / 1_000


@set_module("orbit_net.transactions")
class VoteKind(IntEnum):
    """What a participant can say to a Prepare; the numbers are those of the wire."""

    YES = 0
    NO = 1
    UNCERTAIN = 2


@set_module("orbit_net.transactions")
class StateKind(IntEnum):
    """How a transaction stands; the numbers are those of the wire."""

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
        """Whether the decision is to commit. FAILED and UNKNOWN say neither."""
        return self in (StateKind.COMMITTING, StateKind.COMMITTED)

    @property
    def aborts(self) -> bool:
        """Whether the decision is to abort. FAILED and UNKNOWN say neither."""
        return self in (StateKind.ABORTING, StateKind.ABORTED, StateKind.TIMED_OUT)


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class TransactionState:
    """How a transaction stands; ``details`` is for a person to read."""

    kind: StateKind
    details: str | None = None

    def __str__(self) -> str:
        return self.kind.name if self.details is None else f"{self.kind.name}: {self.details}"


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class TransactionVote:
    """A vote, and why. UNCERTAIN asks to be asked again. After a ``retryable`` no another attempt may succeed.

    ``state`` is that of the actor, as JSON, if it was to be read.
    """

    kind: VoteKind
    reason: str | None = None
    retryable: bool = False
    state: str | None = None

    @classmethod
    def yes(cls, state: str | None = None) -> Self:
        """Whatever happens, this participant can commit."""
        return cls(VoteKind.YES, state=state)

    @classmethod
    def no(cls, reason: str, *, retryable: bool = False) -> Self:
        """This participant cannot commit, and has kept nothing of the transaction."""
        return cls(VoteKind.NO, reason, retryable)

    def __str__(self) -> str:
        return self.kind.name if self.reason is None else f"{self.kind.name}: {self.reason}"


@set_module("orbit_net.transactions")
@renamed_keywords(target="target_actor", data="operation_data", compensation="compensation_data")
@dataclass(frozen=True, slots=True)
class TransactionOperation:
    """One thing that one actor is to do, and what would make up for it.

    ``operation_data`` is in the words of the actor's type, and so is ``compensation_data``, of which None is none. Both
    are JSON values; they are copied as JSON has them, so a tuple becomes a list. Raises :class:`ConfigurationError` for
    what JSON has no form for.
    """

    operation_id: str
    target_actor: AddressableReference
    operation_type: str
    operation_data: Any = None
    compensation_data: Any = None
    data_text: str = field(init=False, repr=False, compare=False)
    compensation_text: str | None = field(init=False, repr=False, compare=False)

    # Deprecated names.
    target = RenamedMember("target_actor")
    data = RenamedMember("operation_data")
    compensation = RenamedMember("compensation_data")

    def __post_init__(self) -> None:
        self._check()
        data = json_of("TransactionOperation.operation_data", self.operation_data)
        undo = self.compensation_data
        self._read(data, None if undo is None else json_of("TransactionOperation.compensation_data", undo))

    @classmethod
    def from_json(
        cls,
        operation_id: str,
        target_actor: AddressableReference,
        operation_type: str,
        operation_data: str,
        compensation_data: str | None = None,
    ) -> Self:
        """Return an operation of which the data are JSON already. Raises :class:`ValueError` where they are none."""
        operation = cls.__new__(cls)
        fields = ("operation_id", operation_id), ("target_actor", target_actor), ("operation_type", operation_type)
        for name, value in fields:
            object.__setattr__(operation, name, value)
        cls._check(operation)
        cls._read(operation, operation_data, compensation_data)
        return operation

    def _check(self) -> None:
        for name in ("operation_id", "operation_type"):
            value = getattr(self, name)
            if not isinstance(value, str) or not value:
                raise ConfigurationError(f"TransactionOperation.{name} is {value!r}; it must be text that is not empty")
        if not isinstance(self.target_actor, AddressableReference):
            raise ConfigurationError(
                f"TransactionOperation.target_actor is {self.target_actor!r}; it must name an actor"
            )

    def _read(self, data: str, undo: str | None) -> None:
        """Have the data as the participants read them: a tuple is a list, and nobody else can change them."""
        object.__setattr__(self, "data_text", data)
        object.__setattr__(self, "operation_data", read_json(data))
        object.__setattr__(self, "compensation_text", undo)
        object.__setattr__(self, "compensation_data", None if undo is None else read_json(undo))

    def compensating(self, operation_id: str) -> TransactionOperation:
        """Return the operation that makes up for this one once it is committed, for a transaction of its own.

        Its type is the ``action`` of the compensation, its data the rest. Raises :class:`ConfigurationError` where
        there is no such compensation.
        """
        given = self.compensation_data
        if not isinstance(given, dict) or not isinstance(given.get("action"), str):
            text = f"the operation {self.operation_id!r} has no compensation with an action, but {given!r}"
            raise ConfigurationError(text)
        data = {name: value for name, value in given.items() if name != "action"}
        return TransactionOperation(operation_id, self.target_actor, given["action"], data)


def json_of(field: str, value: Any) -> str:
    """Return compact JSON. Raises :class:`ConfigurationError`, naming ``field``, for what JSON has no form for."""
    try:
        return write_json(value)
    except (TypeError, ValueError) as error:
        raise invalid_argument(field, value, f"a JSON value: {error}") from None


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Prepare:
    """Coordinator to participants: get ready for your operations and vote within ``timeout`` seconds.

    One message may hold the operations of several participants; each takes those that name it, in their order.
    """

    transaction_id: TransactionId
    operations: tuple[TransactionOperation, ...]
    timeout: Seconds = seconds(30.0)

    def __post_init__(self) -> None:
        object.__setattr__(self, "operations", tuple(self.operations))
        settle(self, "timeout", zero=True)
        if self.timeout >= _MOST_SECONDS:
            raise invalid_argument("Prepare.timeout", self.timeout, f"below {_MOST_SECONDS:g} seconds")

    def operations_of(self, targets: Iterable[AddressableReference]) -> tuple[TransactionOperation, ...]:
        """Return the operations of some participants, in their order."""
        wanted = {as_text(target) for target in targets}
        return tuple(operation for operation in self.operations if as_text(operation.target_actor) in wanted)

    def narrowed(self, targets: Iterable[AddressableReference]) -> Prepare:
        """Return the same for some participants, with their operations only."""
        kept = self.operations_of(targets)
        return self if len(kept) == len(self.operations) else Prepare(self.transaction_id, kept, self.timeout)

    def for_each(self, targets: Sequence[AddressableReference]) -> list[Prepare]:
        """Return the same for each of some participants by itself, with its operations only; all in one pass."""
        if len(targets) == 1:
            return [self.narrowed(targets)]
        own: dict[AddressableReference, list[TransactionOperation]] = {}
        for operation in self.operations:
            own.setdefault(as_text(operation.target_actor), []).append(operation)
        return [Prepare(self.transaction_id, tuple(own.get(as_text(each), ())), self.timeout) for each in targets]


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Vote:
    """Participant to coordinator: how it votes."""

    transaction_id: TransactionId
    participant: AddressableReference
    vote: TransactionVote


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Commit:
    """Coordinator to participants: make it so."""

    transaction_id: TransactionId


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Abort:
    """Coordinator to participants: undo it, and why."""

    transaction_id: TransactionId
    reason: str = ""


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Acknowledge:
    """Participant to coordinator: the decision is carried out, for good; or it cannot be, and why."""

    transaction_id: TransactionId
    participant: AddressableReference
    success: bool = True
    error: str | None = None


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class QueryStatus:
    """Either to either: how does it stand?"""

    transaction_id: TransactionId


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class StatusResponse:
    """The answer to a query."""

    transaction_id: TransactionId
    state: TransactionState


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class Read:
    """Coordinator to participant: what is your state? It is not locked by this."""

    transaction_id: TransactionId


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True)
class ActorState:
    """The answer to a Read: the state after what is committed, as JSON."""

    transaction_id: TransactionId
    state: str


TransactionMessage: TypeAlias = (
    Prepare | Vote | Commit | Abort | Acknowledge | QueryStatus | StatusResponse | Read | ActorState
)
"""One step of two-phase commit."""
