"""The part of an activation that depends on the kind of actor, and its implementation for plain actors."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.strict_json import write_value_json
from orbit_net._transports.streams.chain import WaitChain, calling
from orbit_net._transports.streams.failure import failure_of, is_declared, refusal
from orbit_net._transports.streams.guarantees import check_needs_no_state
from orbit_net._transports.streams.reply_to import LOST
from orbit_net.model import InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit_net._orbit_node.hosting.activation import Activation
    from orbit_net._orbit_node.hosting.mailbox import Turn
    from orbit_net._transports.streams.chain import WaitingTurn
    from orbit_net.model import Failure, InvocationResult

_log: Final = logging.getLogger("orbit_net.messaging")

INTERRUPTED: Final = InvocationFailure("the node stopped, or lost its lease, while the method ran", LOST)
"""Reported as LOST, not as undelivered, because the method may have had partial effects."""


class Runner(Protocol):
    """Runs the methods and hooks of one activation, which owns the mailbox, the lifecycle and the cancellation."""

    @property
    def is_locked(self) -> bool:
        """Whether the activation must wait for more turns, even if it is closing."""

    @property
    def take(self) -> Callable[[float], Turn | None]:
        """Given the time, removes the turn to run next from the mailbox."""

    def admit(self, turn: Turn) -> Turn | None:
        """Return an arriving turn as it is to be queued, or None if it has been dealt with."""

    def check(self, turn: Turn) -> object:
        """Raise :class:`InvocationFailed` unless the turn's arguments fit its method."""

    async def load(self) -> Failure | InvocationFailure | None:
        """Prepare the activation, or return the response for its queued turns."""

    def create(self) -> Any:
        """Create the actor's instance."""

    def start_hook(self, asked: Iterable[WaitingTurn]) -> WaitChain:
        """Return the context of a hook, for which ``asked`` wait."""

    async def finish_hook(self, name: str) -> Failure | InvocationFailure | None:
        """Apply the changes of the hook that has just returned, or return why that failed."""

    def prepare(self, turn: Turn) -> Awaitable[Failure | InvocationFailure | None] | None:
        """Return what to await before a turn can start, if anything. That returns the response if it fails."""

    def method_of(self, turn: Turn) -> str:
        """Return the name of the method that a prepared turn calls."""

    def back_off(self, blocked: float) -> None:
        """Postpone the last turn's reminder, if any: it cost the lease by blocking for ``blocked`` seconds."""

    async def run(self, turn: Turn) -> InvocationResult | Failure | None:
        """Run a turn and return its response, or None if the turn will be delivered again."""

    async def run_reentrant(self, turn: Turn) -> InvocationResult | Failure:
        """Run a turn beside the others."""

    def close(self) -> None:
        """Release everything at the end of the activation."""


class PlainRunner:
    """The :class:`Runner` of a class that is not an ``Actor``: JSON arguments and results, and no state to save."""

    __slots__ = ("_activation", "_actor", "take")

    is_locked = False

    def __init__(self, activation: Activation) -> None:
        self._activation = activation
        self._actor: Any = None
        self.take = activation.mailbox.take

    def admit(self, turn: Turn) -> Turn:
        """Return the turn unchanged."""
        return turn

    def check(self, turn: Turn) -> object:
        """Check the turn's arguments."""
        invocation = turn.invocation
        return self._activation.actor_type.bind(invocation.method, invocation.arguments, wrapped=invocation.wrapped)

    async def load(self) -> None:
        """Do nothing."""

    def create(self) -> Any:
        """Create the instance."""
        self._actor = self._activation.actor_type.make(self._activation.reference)
        return self._actor

    def start_hook(self, asked: Iterable[WaitingTurn]) -> WaitChain:
        """Return the call chain of a hook."""
        return WaitChain(self._activation.reference, asked, self._activation.claim)

    async def finish_hook(self, name: str) -> None:
        """Do nothing."""

    def prepare(self, turn: Turn) -> None:
        """Do nothing."""

    def method_of(self, turn: Turn) -> str:
        """Return the invoked method."""
        return turn.invocation.method

    def back_off(self, blocked: float) -> None:
        """Do nothing."""

    async def run(self, turn: Turn) -> InvocationResult:
        """Call the method. A result from after the end of the lease is discarded."""
        activation, method, returned = self._activation, turn.invocation.method, False
        waiting = WaitChain(activation.reference, (turn,), activation.claim)
        calling.set(waiting)
        result: InvocationResult
        try:
            check_needs_no_state(turn.invocation)  # the caller's version of the class may be durable
            # Arguments are parsed here, not on arrival: queued JSON text takes a tenth of the memory.
            invocation = turn.invocation
            positional, named = activation.actor_type.bind(method, invocation.arguments, wrapped=invocation.wrapped)
            value = await getattr(self._actor, method)(*positional, **named)
            # From here on, an error must say that the method did run, so that the caller does not retry it.
            returned = True
            result = InvocationValue(write_value_json(value))
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            if not is_declared(error):
                _log.error("actor method %s.%s failed", activation.reference, method, exc_info=True)
            if returned and not is_declared(error):
                result = refusal(f"the value of {method} cannot be written as JSON: {_json_text(error)}")
            else:
                result = failure_of("the invocation", error)
        finally:
            waiting.end()
        return INTERRUPTED if activation.claim is not None and activation.is_lost() else result

    run_reentrant = run

    def close(self) -> None:
        """Drop the instance."""
        self._actor = None


def _json_text(error: BaseException) -> str:
    """Return the JSON encoder's message, but only the type of other errors, whose text may be confidential."""
    return str(error) if type(error) in (TypeError, ValueError) else type(error).__name__
