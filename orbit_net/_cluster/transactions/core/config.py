"""The settings of coordinators and participants."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, seconds, settle, wholes
from orbit_net.errors import ConfigurationError


@set_module("orbit_net.transactions")
@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionConfig:
    """Limits and times of a coordinator. Times in seconds or :class:`~datetime.timedelta`.

    - ``timeout``: for the votes of one transaction; afterwards it is aborted. As Orbit's documentation has it.
    - ``idle_timeout``: how long a transaction may collect operations before it is given up.
    - ``completion_timeout``: how long ``commit_transaction`` waits after the decision until all have carried it out. It
      goes on afterwards, so this is only what a caller likes to wait.
    - ``resend_initial``, ``resend_max``: who does not vote or acknowledge is told again after the first, then after
      twice as long, and so on up to the second: soon enough for a lost message, seldom enough for a node that is down.
    - ``lock_timeout``: how long a transaction waits until those are decided that came before it to this coordinator and
      share actors with it; afterwards it is aborted, and may be tried again.
    - ``max_transactions`` at a time, unfinished ones included: beyond it none is begun, so nothing piles up.
    - ``max_operations`` of one transaction.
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
    """Limits and times of the participants of one node. Times in seconds or :class:`~datetime.timedelta`.

    A participant that has voted yes and hears nothing asks the coordinator after ``ask_initial``, then after twice as
    long, up to ``ask_max``: its actor is locked meanwhile, and a question is cheap. ``remembered`` is how many ended
    transactions of each coordinator are known, so that late duplicates are told from new ones; what is older is
    refused.

    A transaction that wants a locked actor waits for its turn, at most ``lock_timeout``, and for one that is older than
    itself only some times as long as an actor is usually locked; ``max_waiting`` is how many may wait for one actor.

    At most ``max_in_doubt`` votes wait for their coordinators, with ``max_doubt_size`` characters of the states that
    the actors have if they commit. One coordinator may have half of either, two a third each, so that one which never
    decides leaves room for others; what is beyond gets a no, and may come again. Half are five actors for each of the
    thousand transactions that a coordinator has at a time.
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
