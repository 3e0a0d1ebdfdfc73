"""The requests that transactions submit to the group, and their results. Each is a JSON array, led by its kind."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from orbit_net._base.strict_json import read_own_json
from orbit_net._transports.common.idempotency import REUSED
from orbit_net._transports.common.replication import NOT_STORED, Verdict
from orbit_net._transports.transactions.transaction_id import name_of, reference_of
from orbit_net.errors import (
    NotLeader,
    OrbitError,
    OutcomeUnknown,
    ProposalDropped,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit_net._transports.common.replication import Outcome
    from orbit_net._transports.transactions.core.drafts import Draft
    from orbit_net.model import AddressableReference

_REQUEST: Final = "\nrequest 1 "
"""Precedes a request's digest, and has its format."""


class Decision(NamedTuple):
    """Makes a commit the decision for hosted participants. It fails unless the coordinator is still in ``epoch``."""

    uuid: str
    coordinator: str
    epoch: str | None
    record: str


class CommitRequest(NamedTuple):
    """Applies operations, all or none. It fails with a :class:`Failure`.

    Attributes:
        operations: For each, the type and the key of its actor, its ID, its kind, and the JSON of its data and undo.
        decision: The fields of a :class:`Decision`, if hosted participants have voted too.
        value: The JSON that a repetition returns.
        states: The type, the key and the text of each hosted actor whose state the result is to have.
    """

    kind: Literal["commit"]
    operations: Sequence[Sequence[Any]]
    decision: Sequence[Any] | None
    value: str | None
    states: Sequence[Sequence[str]]


class ResolveRequest(NamedTuple):
    """Returns whether a transaction has committed. If not, it never will."""

    kind: Literal["resolve"]
    uuid: str
    coordinator: str


class FinishRequest(NamedTuple):
    """Removes the rows of commits that all their participants have acknowledged."""

    kind: Literal["finish"]
    uuids: Sequence[str]


class MoveRequest(NamedTuple):
    """Stores states of a former host by key, unless the type is open. The host ``last_of`` has no further ones."""

    kind: Literal["move"]
    actor_type: str
    states: Mapping[str, str]
    last_of: str | None


class OpenRequest(NamedTuple):
    """Lets transactions use a type."""

    kind: Literal["open"]
    actor_type: str


class LookUpRequest(NamedTuple):
    """Changes nothing. With a key, it returns the receipt, if any earlier request has left one."""

    kind: Literal["look up"] = "look up"


class Failure(NamedTuple):
    """The result of a commit that has failed. ``actor`` is the name of the one that has voted no, if any."""

    reason: str
    retryable: bool = False
    refusal: str | None = None
    actor: tuple[str, str] | None = None


class Repeated(Exception):
    """Ends an attempt whose idempotency key has a receipt."""

    def __init__(self, result: Any) -> None:
        super().__init__("an earlier call with the same idempotency key has committed")
        self._result = result

    def first_result(self) -> Any:
        """Return the result of the commit. Raises :class:`TransactionInDoubt` if the group no longer has it."""
        if self._result is NOT_STORED:
            raise TransactionInDoubt(f"{self}, but its result is too large to repeat, or has been evicted") from None
        return self._result


def commit_request(
    drafts: Iterable[Draft],
    decision: Decision | None = None,
    value: str | None = None,
    states: Mapping[AddressableReference, str] | None = None,
) -> CommitRequest:
    """Return the request to apply operations. Its result gets the JSON ``value``, and hosted actors' ``states``."""
    fields = [(*name_of(actor), identity, kind, data, undo) for actor, kind, identity, data, undo in drafts]
    hosted = [(*name_of(actor), text) for actor, text in states.items()] if states else ()
    return CommitRequest("commit", fields, decision, value, hosted)


def function_value(result: str, request: str) -> str:
    """Return a commit's ``value``: the JSON of a function's result, and on a second line the digest of its request.

    The digest is not the key's fingerprint, which is one value for all functions in stored receipts. A receipt that
    0.13.0 has stored lacks the second line, and answers any request.
    """
    return f"{result}{_REQUEST}{request}"


def repeated_value(result: Any, request: str) -> Any:
    """Return the function's result in a receipt. Raises :class:`TransactionRefused` if that is of another request."""
    text, is_known, first = result[0].partition(_REQUEST)
    if is_known and first != request:
        raise TransactionRefused(REUSED) from None
    return read_own_json(text)


def states_in(result: Any, drafts: Iterable[Draft]) -> dict[AddressableReference, str]:
    """Return the texts in a commit's result, by the actors of ``drafts`` that have one."""
    if result is None:
        return {}
    by_name = {name_of(draft[0]): draft[0] for draft in drafts}
    return {by_name[actor_type, key]: text for actor_type, key, text in result[1]}


def read_commit_row(text: str) -> tuple[bytes, Any]:
    """Return the record in a commit's row, and a result with the states of its replicated actors."""
    record, _, states = text.partition("\n")
    return record.encode(), (None, read_own_json(states)) if states else None


def error_of(outcome: Outcome) -> OrbitError | Repeated | None:
    """Return what ends the attempt of a commit with this outcome, or None if it has committed."""
    match outcome.verdict:
        case Verdict.SUCCEEDED:
            return None
        case Verdict.FAILED:
            failure = Failure(*outcome.result)
            return TransactionAborted(failure.reason, retryable=failure.retryable, refusal=failure.refusal)
        case Verdict.REPEATED:
            return Repeated(outcome.result)
        case Verdict.TOO_LARGE:
            return TransactionAborted(
                f"the transaction is too large for the Raft group: {outcome.result}. It carries all operations, and "
                "the new states of their actors: split these, or give their type a host"
            )
        case _:
            return TransactionRefused(outcome.result, retryable=outcome.verdict is Verdict.KEYS_FULL)


def raise_unless_committed(outcome: Outcome) -> None:
    """Raise the result of :func:`error_of`, if any."""
    if (error := error_of(outcome)) is not None:
        raise error


def refusing_actor(outcome: Outcome) -> AddressableReference | None:
    """Return the actor whose no vote has caused an outcome."""
    name = Failure(*outcome.result).actor if outcome.verdict is Verdict.FAILED else None
    return None if name is None else reference_of(*name)


def unavailable(error: OrbitError) -> TransactionAborted:
    """Return the abort for an error of the group that has left nothing in doubt."""
    is_passing = isinstance(error, (NotLeader, OutcomeUnknown, ProposalDropped))
    return TransactionAborted(f"the Raft group is unavailable: {error}", retryable=is_passing)


def in_doubt(error: OrbitError) -> TransactionInDoubt:
    """Return the error for a commit that the group may yet apply."""
    doubt = TransactionInDoubt(f"the Raft group has not reported the outcome: {error}")
    doubt.__cause__ = error
    return doubt


def failure_of(error: OrbitError) -> OrbitError:
    """Return what a caller gets for the error of a commit's request."""
    if isinstance(error, TransactionAborted):
        return error
    return in_doubt(error) if isinstance(error, OutcomeUnknown) else unavailable(error)
