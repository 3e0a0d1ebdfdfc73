"""Who waits for what the actors of a node answer."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias

from orbit_net._base.observe.topics import observed

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from orbit_net._cluster.transactions.core.messages import Abort, Commit, Prepare, TransactionMessage, Vote
    from orbit_net._cluster.transactions.core.participant import ParticipantCore
    from orbit_net._cluster.transactions.core.records import Voted
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId

    Take: TypeAlias = Callable[[TransactionMessage | None], None]


class Reply:
    """One who waits, and is told once: the answer, or None where there will be none."""

    __slots__ = ("_open", "_take")

    def __init__(self, waiting: dict[Reply, None], take: Take) -> None:
        self._open = waiting
        self._take = take
        waiting[self] = None

    @property
    def awaited(self) -> bool:
        """Whether nothing was told, and somebody still wants to know."""
        return self in self._open

    def tell(self, message: TransactionMessage | None) -> None:
        """Give the answer; no effect once nobody waits for it."""
        if self in self._open:
            del self._open[self]
            self._take(message)

    def drop(self) -> None:
        """Wait no more."""
        self._open.pop(self, None)


class Replies:
    """All who wait, and among them those whose actor is locked: its vote comes when it is its turn."""

    __slots__ = ("_open", "_turns")

    def __init__(self) -> None:
        self._open: dict[Reply, None] = {}
        self._turns: dict[tuple[TransactionId, AddressableReference], list[Reply]] = {}

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[Reply]:
        return iter(self._open)

    def add(self, take: Take) -> Reply:
        """Have ``take`` called once, with the answer to an order, or None."""
        return Reply(self._open, take)

    def wait_turn(self, transaction_id: TransactionId, actor: AddressableReference, reply: Reply) -> None:
        """Have a reply be the vote of an actor, whenever that comes; more than one if a Prepare came twice."""
        self._turns.setdefault((transaction_id, actor), []).append(reply)

    def give_turn(self, vote: Vote) -> bool:
        """Tell those who have waited for a vote; return whether there was one."""
        replies = [reply for reply in self._turns.pop((vote.transaction_id, vote.participant), ()) if reply.awaited]
        for reply in replies:
            reply.tell(vote)
        return bool(replies)

    def end(self) -> None:
        """Tell all that no answer will come."""
        self._turns.clear()
        for reply in list(self._open):
            reply.tell(None)

    def __repr__(self) -> str:
        return f"<Replies, {len(self._open)} awaited>"


def tell_doubts(node: NodeId, votes: Iterable[Voted]) -> None:
    """Tell observers of each actor of a node that is in doubt after a restart."""
    if observed.transactions is not None:
        from orbit_net._cluster.transactions.phase_report import tell_phase  # noqa: PLC0415 - few observe

        for vote in votes:
            tell_phase("participant", "recover", vote.transaction_id, node, (vote.actor,))


def observed_answer(
    core: ParticipantCore, actor: AddressableReference, order: Prepare | Commit | Abort, take: Take
) -> Callable[[TransactionMessage], None]:
    """Return what hands the answer to ``take``, and tells observers of it; asked before the order is carried out."""
    if observed.transactions is None:
        return take
    from orbit_net._cluster.transactions.phase_report import telling  # noqa: PLC0415 - few observe

    return telling(core, actor, order, take)


def tell_unasked(core: ParticipantCore, message: TransactionMessage) -> None:
    """Tell observers of a vote that has had its turn, or of a decision that was learnt by asking, or of an operator."""
    if observed.transactions is not None:
        from orbit_net._cluster.transactions.phase_report import tell_step  # noqa: PLC0415 - few observe

        tell_step(core, message)
