"""Who waits for what a task does: the chain of actors that an invocation must not come back to."""

from __future__ import annotations

from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._rpc.deadline import detached
from orbit_net.model import MAX_CALLERS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference


_MAX_TEXT: Final = 16_384
"""Characters of all callers that an invocation names."""


class WaitingTurn(Protocol):
    """One invocation that an actor runs, or that waits for its activation."""

    @property
    def callers(self) -> Iterable[AddressableReference]:
        """The actors on other nodes that wait for it; none once nobody waits any more."""

    @property
    def caller(self) -> WaitChain | None:
        """What waits for it on this node; None once nothing waits any more."""


class WaitChain:
    """An actor at its turn, or in one of its hooks, and whoever waits for that.

    The chain belongs to what is waited for. It is looked at when somebody invokes: a caller whose time is up has left
    it, and with the end of the turn or hook it is empty, whatever tasks were started in it.
    """

    __slots__ = ("asked", "claim", "over", "reference")

    def __init__(
        self, reference: AddressableReference, asked: Iterable[WaitingTurn], claim: ActorClaim | None = None
    ) -> None:
        self.reference = reference
        self.asked = asked
        self.claim = claim
        """By what right the actor runs here, where the directory knows of rights."""
        self.over = False

    def end(self) -> None:
        """Nobody waits any more."""
        self.over = True
        self.asked = ()

    def chain(self) -> Iterator[AddressableReference]:
        """Yield every actor that waits now, the nearest first."""
        #     Order 7 ──invokes──▶ Stock 3 ──invokes──▶ Audit ──invokes──▶ Order 7
        #
        # Order 7 takes its next invocation when Stock 3 has answered, which waits for Audit. Nobody would ever go on. A
        # tree and no list, because an actor that is being activated works for all who are in its mailbox.
        stack, seen = [self], set()
        while stack:
            waiting = stack.pop()
            if waiting.over or waiting in seen:
                continue
            seen.add(waiting)
            yield waiting.reference
            for asked in waiting.asked:
                yield from asked.callers
                if asked.caller is not None:
                    stack.append(asked.caller)

    def __repr__(self) -> str:
        return f"<WaitChain {self.reference}{', over' if self.over else ''}>"


calling: Final[ContextVar[WaitChain | None]] = ContextVar("orbit_net_calling", default=None)
"""The actor that this task works for, if it works for one."""


def chain_of(waiting: WaitChain) -> tuple[AddressableReference, ...]:
    """Return the nearest of the actors that wait, as many as an invocation may name to another node."""
    chain: dict[AddressableReference, None] = {}
    room = _MAX_TEXT
    for reference in waiting.chain():
        room -= len(reference.addressable_type) + len(str(reference.key))
        # A circle that is longer than this is not seen, and ends by the time of its calls.
        if len(chain) == MAX_CALLERS or room < 0:
            break
        chain[reference] = None
    return tuple(chain)


def comes_back(reference: AddressableReference) -> str:
    """Return why an invocation of this actor is refused."""
    return f"{reference} waits for this call itself; actors are not re-entrant"


@contextmanager
def free() -> Iterator[None]:
    """Start tasks in this block that nobody waits for: they outlive the call that starts them."""
    token = calling.set(None)
    try:
        with detached():
            yield
    finally:
        calling.reset(token)
