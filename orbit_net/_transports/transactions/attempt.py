"""One attempt of a transaction: what the retry loop and a committer pass to each other."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import current_backend

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.transactions.sending.outages import Obstacle
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference

_MIN_WAIT: Final = 1.0
"""Seconds for which even the last attempt waits for a read or a Raft group: enough in a healthy cluster."""


class Attempt:
    """An attempt after ``number`` failed ones. No further one may start after ``deadline``.

    Attributes:
        timeout: The seconds for its votes, or for the group's outcome.
        key: Its idempotency key, and ``result`` the JSON for that key's receipt.
        is_function: Whether a program's function adds the operations.
        is_for_group: Whether a Raft group decides it, or None if that depends on operations that are yet to come.
        is_committing: Whether an abort is the transaction's own, and not an exception of the program's function.
        skippable_until: Until when an outage may abort it before any Prepare.
        skipped_for: The outage that has done so.
        failed_reads: The errors of its reads. No other error of a program's function is retried.
        unadded: The calls of ``add_operation`` that have not run to their end.
        torn: The actors that a function has read at different instants before it raised.
        view: Their states at one instant, which the next attempt reads.
    """

    result: str | None = None
    is_function = False
    is_for_group: bool | None = None
    is_committing = False
    skippable_until: float | None = None
    skipped_for: Obstacle | None = None
    failed_reads: tuple[OrbitError, ...] = ()
    unadded = 0
    torn: Sequence[AddressableReference] = ()
    view: Mapping[AddressableReference, str] = {}

    def __init__(
        self, timeout: float, number: int = 0, deadline: float = inf, key: IdempotencyKey | None = None
    ) -> None:
        self.timeout = timeout
        self.number = number
        self.deadline = deadline
        self.key = key

    @property
    def may_be_empty(self) -> bool:
        """Whether it ends without a commit if it has no operations. A key needs its receipt even then."""
        return self.is_function and self.key is None

    @property
    def send_by(self) -> float:
        """The time until which a request that is queued now waits for a leader. Even the last outlasts a hand-over."""
        return max(self.deadline, current_backend().clock() + _MIN_WAIT)

    def wait_limit(self, timeout: float) -> float:
        """Return the seconds for which it may wait for a read, or for a Raft group before it has sent anything."""
        return min(timeout, max(_MIN_WAIT, self.deadline - anyio.current_time()))
