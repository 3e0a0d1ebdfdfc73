"""The interface between transactions and the Raft group that replicates their data, which do not import each other.

The group has one table of texts. A member submits a request, the leader evaluates it against the table, and the log
carries the resulting writes. So only the leader needs to understand a request.
"""

from __future__ import annotations

from enum import Enum
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Set

    from orbit_net._transports.common.idempotency import IdempotencyKey

Read: TypeAlias = "Callable[[str], str | None]"
"""Returns the text of a row, or None. The evaluations for one entry get the same object, and no others do."""


class Evaluation(NamedTuple):
    """The leader's result of a request.

    Args:
        is_success: Whether the request uses up its idempotency key.
        result: A JSON value for the member that has submitted it.
        writes: The new text of each row, or None to delete it.
    """

    is_success: bool
    result: Any = None
    writes: Mapping[str, str | None] = {}


class Route(NamedTuple):
    """The type and the evaluating function of one kind of request.

    Args:
        request: The named tuple that takes the items of the request's JSON array, the first of which is the kind.
        evaluate: Gets that tuple and the table. It must not wait.
        may_skip_log: Whether a request that changes nothing needs no entry.
    """

    request: Callable[..., Any]
    evaluate: Callable[[Any, Read], Evaluation]
    may_skip_log: bool = False


Routes: TypeAlias = "Mapping[str, Route]"
"""By the kind of request."""


class EvaluationTask(Protocol):
    """Runs a leader's evaluations outside the task of Raft, because they start coroutines of the program."""

    @property
    def is_spent(self) -> bool:
        """Whether the current evaluation must take no further request."""

    def run_soon(self, evaluation: Callable[[], None]) -> None:
        """Queue an evaluation. They run in order."""


class Verdict(Enum):
    """The group's decision on a request."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    REPEATED = "repeated"
    """Its key has a receipt, whose result is returned."""
    KEY_REUSED = "reused"
    """Its key has the receipt of another request."""
    KEYS_FULL = "full"
    TOO_LARGE = "large"


NOT_STORED: Final = object()
"""The result of a repetition, if the first result was too large or no JSON value, or has been evicted."""


class Outcome(NamedTuple):
    """A request's committed outcome. If the group has refused it, ``result`` is the reason.

    ``log_index`` is that of the request's entry, or for a repetition that of the first one. For a request without an
    entry, it is that of the last one that the request has seen.
    """

    verdict: Verdict
    result: Any
    log_index: int


class Group(Protocol):
    """One member's access to the table of its Raft group. The coroutines raise like ``RaftConsensus.propose``."""

    @property
    def table(self) -> Mapping[str, str]:
        """This member's replica. It is current only directly after :meth:`read_index`."""

    @property
    def is_usable(self) -> bool:
        """Whether :meth:`wait_usable` would return immediately."""

    @property
    def cluster_id(self) -> int | None:
        """The group's cluster ID. It is None only before the member has been usable for the first time."""

    @property
    def voters(self) -> Set[str]:
        """The names of the voters in this member's log."""

    def members(self) -> Collection[str]:
        """Return the names of all members, or none while this one's log is empty."""

    async def wait_usable(self, timeout: float) -> None:
        """Wait until a leader is known, and all members understand requests. No error leaves a request in doubt."""

    async def submit(self, request: Any, key: IdempotencyKey | None, timeout: float, send_by: float = inf) -> Outcome:
        """Have the leader evaluate a JSON value, and return once this member has applied the outcome.

        The request takes effect at most once, and never after a later request of this member. Without a leader, it
        fails at the event loop's time ``send_by``, unless it has been sent.
        """

    async def read_index(self, timeout: float) -> None:
        """Wait until this member has applied everything that was committed before the call."""

    async def settle(self, key: IdempotencyKey, sent_at: float, timeout: float) -> Outcome | None:
        """Return the receipt of a request with an unknown outcome, or None if it has not taken effect and never will.

        ``sent_at`` is a time of the event loop from before that request. If its receipt may have expired by now, this
        raises a plain :class:`RaftError`. Resending without this call could apply the request twice: the leader may get
        the copy only after the receipt has expired.
        """

    def receipt(self, key: IdempotencyKey) -> Outcome | None:
        """Return what a request with this key would get by this member's replica, or None for an unused key."""
