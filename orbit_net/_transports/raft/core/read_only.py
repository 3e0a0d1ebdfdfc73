"""Linearizable Raft reads: the ReadIndex queue and the leader lease (Ongaro's thesis, §6.4 and §6.4.1)."""

from __future__ import annotations

from collections import deque

from orbit_net._transports.raft.core.messages import ReadState


class ReadQueue:
    """Pending reads in arrival order, each with the heartbeat round that a majority must acknowledge."""

    def __init__(self) -> None:
        self._early: list[int] = []  # arrived before this term's first commit
        self.fresh: list[int] = []
        """Reads that wait for the next heartbeat round to start."""
        self._waiting: deque[tuple[int, int, int]] = deque()  # token, index, round
        self.answers: list[ReadState] = []
        """Results that have not been passed to the driver yet."""

    def __len__(self) -> int:
        return len(self._waiting)

    def ask(self, token: int, *, early: bool) -> None:
        """Queue a read. An ``early`` one is held until :meth:`begin_term`."""
        (self._early if early else self.fresh).append(token)

    def begin_term(self) -> None:
        """Release the early reads: an entry of this term is committed, so the commit index is current."""
        self.fresh += self._early
        self._early = []

    def add(self, token: int, index: int, round_: int) -> None:
        """Assign a read to heartbeat round ``round_``, with ``index`` as its read index."""
        self._waiting.append((token, index, round_))

    def confirm(self, round_: int) -> None:
        """Confirm all reads up to and including ``round_``."""
        # Round numbers only increase, so the queue is sorted by round.
        while self._waiting and self._waiting[0][2] <= round_:
            token, index, _ = self._waiting.popleft()
            self.answers.append(ReadState(token, index))

    def fail(self) -> None:
        """Fail all reads, because leadership was lost."""
        tokens = *(token for token, _, _ in self._waiting), *self._early, *self.fresh
        self.answers += [ReadState(token, None) for token in tokens]
        self._waiting.clear()
        self._early, self.fresh = [], []

    def take(self) -> tuple[ReadState, ...]:
        """Return and clear the results."""
        answers, self.answers = tuple(self.answers), []
        return answers


class Rounds:
    """The send times of the heartbeat rounds within the lease duration."""

    def __init__(self, lease_ticks: int) -> None:
        self.number = 0
        """The latest round."""
        self._lease_ticks = lease_ticks
        self._sent: deque[tuple[int, float]] = deque()  # round, time

    def begin(self, now: float) -> int:
        """Start a round at ``now``, in ticks, and return its number."""
        self.number += 1
        self._sent.append((self.number, now))
        while self._sent[0][1] <= now - self._lease_ticks:
            self._sent.popleft()
        return self.number

    def lease_holds(self, answered: int, now: float) -> bool:
        """Return whether round ``answered``, acknowledged by a majority, is recent enough to exclude another leader.

        Followers deny votes for ``lease_ticks`` after a heartbeat. The margin is two ticks: a follower's next tick may
        come directly after the message, and its clock may be faster by one part in ``lease_ticks``.
        """
        for number, sent in self._sent:
            if number >= answered:
                return number == answered and now - sent <= self._lease_ticks - 2
        return False
