"""Reads that wait until the leader has heard that it still leads (thesis §6.4), and the lease (§6.4.1)."""

from __future__ import annotations

from collections import deque

from orbit_net._cluster.raft.core.messages import ReadState


class ReadQueue:
    """Reads in the order they came, each with the round of heartbeats that has to be answered by a majority."""

    def __init__(self) -> None:
        self._early: list[int] = []  # came before anything of this term was committed
        self.fresh: list[int] = []
        """Those that wait for the next round to begin."""
        self._waiting: deque[tuple[int, int, int]] = deque()  # token, index, round
        self.answers: list[ReadState] = []
        """What is to be handed out."""

    def __len__(self) -> int:
        return len(self._waiting)

    def ask(self, token: int, *, early: bool) -> None:
        """Take a read in; while it is ``early``, it waits for :meth:`begin_term`."""
        (self._early if early else self.fresh).append(token)

    def begin_term(self) -> None:
        """An entry of this term is committed: now the leader knows all that is."""
        self.fresh += self._early
        self._early = []

    def add(self, token: int, index: int, round_: int) -> None:
        """Let a read wait for ``round_``; it sees everything up to ``index``."""
        self._waiting.append((token, index, round_))

    def confirm(self, round_: int) -> None:
        """Answer the reads up to this round."""
        # Rounds only rise, so those that were asked first are confirmed first.
        while self._waiting and self._waiting[0][2] <= round_:
            token, index, _ = self._waiting.popleft()
            self.answers.append(ReadState(token, index))

    def fail(self) -> None:
        """Answer all with no: leadership is lost."""
        tokens = *(token for token, _, _ in self._waiting), *self._early, *self.fresh
        self.answers += [ReadState(token, None) for token in tokens]
        self._waiting.clear()
        self._early, self.fresh = [], []

    def take(self) -> tuple[ReadState, ...]:
        """Hand out the answers."""
        answers, self.answers = tuple(self.answers), []
        return answers


class Rounds:
    """When each round of heartbeats was sent, as far back as a lease can reach."""

    def __init__(self, lease_ticks: int) -> None:
        self.number = 0
        """The latest round."""
        self._lease_ticks = lease_ticks
        self._sent: deque[tuple[int, float]] = deque()  # round, time

    def begin(self, now: float) -> int:
        """Begin a round at ``now``, in ticks, and return its number."""
        self.number += 1
        self._sent.append((self.number, now))
        while self._sent[0][1] <= now - self._lease_ticks:
            self._sent.popleft()
        return self.number

    def lease_holds(self, answered: int, now: float) -> bool:
        """Whether a majority answered round ``answered``, or a later one, so lately that nobody else can be elected.

        Followers refuse to vote for ``lease_ticks`` after they heard the leader; that was after the round was sent.
        Two ticks are kept as a margin: a follower's next tick may come right after the message, and its clock may run
        faster, by one in ``lease_ticks``.
        """
        for number, sent in self._sent:
            if number >= answered:
                return number == answered and now - sent <= self._lease_ticks - 2
        return False
