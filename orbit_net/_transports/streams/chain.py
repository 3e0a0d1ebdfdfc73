"""The context of a running actor: the actor's identity, the node's claim on the actor, and the waiting actors.

A *claim* is a node's right to host an actor. It lasts no longer than the node's lease, and carries a fencing token.

The actors that wait for the running actor form the *call chain*, as when A calls B and B calls C. A call back into the
chain would deadlock, so it is rejected unless its method is re-entrant.

Further rules:

- An activation runs its hooks and methods in one task, except that each ``@reentrant`` call has its own task.
- A chain spans nodes. A task that a method starts belongs to the chain until that method returns.
- If A's call activates B, then A is waiting for B's ``on_activate``, and cannot serve a call from it. ``on_deactivate``
  may invoke any other actor.
- If A calls B and B calls C, C may call back to a ``@reentrant`` method of A. There is one exception: A must not be
  running a hook, such as ``on_activate``.
- A callback from C to A works only if C's node knows that A's method is re-entrant. C's node knows that if it hosts A's
  class, or if C calls through a proxy of A's class.
- A deadlock in a chain of more than 64 actors, or through an Orbit-RS node, is not detected. It ends only by timeout.
"""

from __future__ import annotations

import decimal
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio

from orbit_net._base.public import set_module
from orbit_net._rpc.call_variables import outside_call
from orbit_net._transports.common.directory.incarnation import key_of_claim
from orbit_net._transports.common.model.message import MAX_CALLERS
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterable, Iterator

    from orbit_net._transports.common.directory.incarnation import ActorClaim
    from orbit_net.model import AddressableReference


_MAX_TEXT: Final = 16_384
"""Maximum total characters of the callers that an invocation lists."""


class WaitingTurn(Protocol):
    """An invocation that an actor is running, or that waits for the actor's activation."""

    @property
    def callers(self) -> Iterable[AddressableReference]:
        """The remote actors that wait for it. Empty once the caller has given up."""

    @property
    def caller(self) -> WaitChain | None:
        """The local call chain that waits for it, or None."""


class WaitChain:
    """A node of the call chain: an actor in a turn or hook, and the invocations that wait for it.

    It is evaluated lazily, at each nested invocation. A caller that has timed out drops out of it, and it is empty once
    the turn ends, even for tasks that the turn started.
    """

    __slots__ = ("asked", "claim", "over", "queued", "reference")

    def __init__(
        self, reference: AddressableReference, asked: Iterable[WaitingTurn], claim: ActorClaim | None = None
    ) -> None:
        self.reference = reference
        self.asked = asked
        self.claim = claim
        """The activation's claim, if the directory has leases."""
        self.over = False
        self.queued: float | None = None
        """The seconds for which its nested calls have waited behind other calls. None if it has made none."""

    def check_may_send(self, reference: AddressableReference) -> None:
        """Raise :class:`InvocationFailed` if the turn must not wait for an invocation of that actor."""

    def expect_start(self, call: Coroutine[Any, Any, Any], method: object) -> None:
        """Record the coroutine of a proxy's call that the turn has created. A plain actor may leave it unstarted."""

    def note_invalid_call(self, callee: object, error: Exception) -> None:
        """Record that a call of another actor was refused before it was sent. A plain actor may catch that."""

    def end(self) -> None:
        """Mark the turn or hook as finished."""
        self.over = True
        self.asked = ()

    def invocation(self) -> CurrentInvocation:
        """Return what the running code may know about itself."""
        return CurrentInvocation(self.reference, self.claim)

    def chain(self) -> Iterator[AddressableReference]:
        """Yield every actor that is currently waiting, nearest first."""
        # A tree, not a list, because an activation runs on behalf of all invocations in its mailbox.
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
"""The actor on whose behalf the current task runs, if any."""


def chain_of(waiting: WaitChain) -> tuple[AddressableReference, ...]:
    """Return the nearest waiting actors, as many as an invocation may list."""
    chain: dict[AddressableReference, None] = {}
    room = _MAX_TEXT
    for reference in waiting.chain():
        room -= len(reference.addressable_type) + len(str(reference.key))
        # A longer cycle is not detected, and ends by timeout.
        if len(chain) == MAX_CALLERS or room < 0:
            break
        chain[reference] = None
    return tuple(chain)


def comes_back(reference: AddressableReference) -> str:
    """Return the error message for a re-entrant call to this actor."""
    return f"{reference} is itself waiting for this call; actors are not re-entrant"


def detach_decimal_context() -> None:
    """Give the current context a decimal context of its own.

    A copied context shares that mutable object, so one actor's ``getcontext().prec = 2`` would round all others' sums.
    """
    decimal.setcontext(decimal.getcontext().copy())


@contextmanager
def free() -> Iterator[None]:
    """Start tasks in this block without the current call chain and server call, because they outlive both."""
    token = calling.set(None)
    try:
        with outside_call():
            yield
    finally:
        calling.reset(token)


@set_module("orbit_net.actors")
class CurrentInvocation:
    """The context of the running actor. It is the same in its hooks and in tasks that its methods start.

    Example: a store that keeps the ``fence`` with the state rejects writes from a superseded activation::

        fence = current_invocation().fence
        saved = await database.execute(
            "UPDATE accounts SET total = ?, fence = ? WHERE key = ? AND fence <= ?", total, fence, key, fence
        )
        if not saved:
            raise InvocationFailed("this account has moved to another node")
    """

    __slots__ = ("_claim", "reference")

    def __init__(self, reference: AddressableReference, claim: ActorClaim | None) -> None:
        self.reference = reference
        self._claim = claim

    @property
    def fence(self) -> int:
        """The fencing token, which is greater in each activation of the actor than in all earlier ones, on any node.

        It is 0 if the directory has no leases.
        """
        return 0 if self._claim is None else self._claim.fence

    @property
    def lost(self) -> bool:
        """Whether this node has lost its lease or the actor's directory key, so that another node may run the actor."""
        key = key_of_claim(self._claim)
        if key is not None and key.is_lost:
            return True
        return self._claim is not None and self._claim.incarnation.is_over(anyio.current_time())

    def __repr__(self) -> str:
        return f"<CurrentInvocation of {self.reference}, fence {self.fence}{', lost' if self.lost else ''}>"


def current_invocation() -> CurrentInvocation:
    """Return the context of the running actor. Raises :class:`ConfigurationError` outside an actor."""
    waiting = calling.get()
    if waiting is None:
        raise ConfigurationError("current_invocation() can be called only inside an actor's methods and hooks")
    return waiting.invocation()
