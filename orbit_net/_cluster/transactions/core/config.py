"""Configuration of the transaction coordinator and participants."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, seconds, settle, wholes
from orbit_net.errors import ConfigurationError


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionConfig:
    """Timeouts and limits of a transaction coordinator. Times are seconds or :class:`~datetime.timedelta`.

    Args:
        timeout: Limit for collecting the votes, after which the transaction aborts.
        idle_timeout: Limit between the start of a transaction and its commit request.
        completion_timeout: How long ``commit_transaction`` waits for acknowledgements after the decision. Delivery
            continues in the background.
        resend_initial: First delay before a message without a response is resent. It doubles each time.
        resend_max: Maximum delay between resends.
        lock_timeout: Limit for waiting behind this coordinator's earlier transactions on the same actors. The abort is
            retryable.
        max_transactions: Maximum unfinished transactions. Further ones are rejected.
        max_operations: Maximum operations in one transaction.
    """

    timeout: Seconds = seconds(30.0)
    idle_timeout: Seconds = seconds(60.0)
    completion_timeout: Seconds = seconds(5.0)
    resend_initial: Seconds = seconds(0.5)
    resend_max: Seconds = seconds(10.0)
    lock_timeout: Seconds = seconds(5.0)
    max_transactions: int = 1_000
    max_operations: int = 1_000

    def __post_init__(self) -> None:
        settle(self, "timeout", "idle_timeout", "completion_timeout", "resend_initial", "resend_max", "lock_timeout")
        if self.resend_initial > self.resend_max:
            raise ConfigurationError(
                f"TransactionConfig.resend_initial is {self.resend_initial:g}; "
                f"it must be at most resend_max, {self.resend_max:g}"
            )
        wholes(self, "max_transactions", "max_operations")


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True, kw_only=True)
class ParticipantConfig:
    """Timeouts and limits of one node's transaction participants. Times are seconds or :class:`~datetime.timedelta`.

    A vote is *in doubt* from a yes until the coordinator's decision arrives. ``max_in_doubt`` and ``max_doubt_size``
    are shared among coordinators, so that a stalled one cannot block the others: a single coordinator may use half, two
    may use a third each, and so on. Beyond its share, a coordinator gets retryable no votes.

    Args:
        ask_initial: Delay before an in-doubt participant first queries the coordinator. It doubles each time.
        ask_max: Maximum delay between queries.
        remembered: Finished transactions retained per coordinator, to detect duplicates. Messages for older
            transactions are rejected.
        lock_timeout: Limit for waiting for a locked actor. Waiting for an older transaction ends sooner, after a few
            typical lock durations.
        max_waiting: Maximum transactions waiting for one actor.
        max_in_doubt: Maximum yes votes that wait for a decision.
        max_doubt_size: Maximum total characters of the actor states prepared by those votes.
    """

    ask_initial: Seconds = seconds(1.0)
    ask_max: Seconds = seconds(30.0)
    remembered: int = 10_000
    lock_timeout: Seconds = seconds(1.0)
    max_waiting: int = 64
    max_in_doubt: int = 10_000
    max_doubt_size: int = 64 * 1024 * 1024

    def __post_init__(self) -> None:
        settle(self, "ask_initial", "ask_max", "lock_timeout")
        if self.ask_initial > self.ask_max:
            raise ConfigurationError(
                f"ParticipantConfig.ask_initial is {self.ask_initial:g}; it must be at most ask_max, {self.ask_max:g}"
            )
        wholes(self, "remembered", "max_waiting", "max_in_doubt", "max_doubt_size")
