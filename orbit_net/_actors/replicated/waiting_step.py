"""The step of a reminder that is not transactional, and so may wait."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final, NoReturn

import anyio
import anyio.lowlevel

from orbit_net._actors.replicated.driving import in_context
from orbit_net._actors.replicated.step import Step
from orbit_net._transports.streams.failure import refusal
from orbit_net.model import InvocationFailure

if TYPE_CHECKING:
    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.replicated.arguments import Arguments
    from orbit_net._actors.replicated.due import DueReminder
    from orbit_net._actors.replicated.step import Engine
    from orbit_net._actors.replicated.turn import GroupTurn
    from orbit_net._transports.common.replication import Read
    from orbit_net.model import AddressableReference

WAITS_AND_TRANSACTS: Final = (
    "in a Raft group, one reminder cannot both wait and call other actors in a transaction: let it do one, and set a "
    "second reminder for the other. Or run the class on an OrbitNode"
)


class WaitingStep(Step):
    """One attempt of a held actor's reminder. Each call that it makes commits separately.

    Attributes:
        needs_one_step: Whether it was given up because it began a transaction. It had not waited, nor called an actor.
        would_repeat: Whether it made a call that a further attempt would have applied again.
    """

    __slots__ = ("_has_waited", "_scope", "needs_one_step", "would_repeat")

    may_wait: ClassVar[bool] = True

    def __init__(self, engine: Engine, read: Read) -> None:
        super().__init__(engine, read)
        self._has_waited = False
        self.needs_one_step = False
        self.would_repeat = False

    async def attempt(
        self,
        actor_class: ActorClass,
        reference: AddressableReference,
        stored: Document,
        due: DueReminder,
        timeout: float,
    ) -> InvocationFailure | None:
        """Run the reminder like :meth:`fire`, and cancel its method after ``timeout`` seconds."""
        with anyio.move_on_after(timeout) as self._scope:
            firing = self.fire(actor_class, reference, stored, due)
            result = await in_context(self.engine.new_context(), firing, self._note_wait)
            return result if isinstance(result, InvocationFailure) else None
        return refusal(f"its method was cancelled after {timeout:g} s")

    def _note_wait(self) -> None:
        self._has_waited = True

    async def call(
        self, caller: GroupTurn, reference: AddressableReference, name: str, arguments: Arguments, tags: str
    ) -> NoReturn:
        """End the attempt, since a transactional method is calling another actor."""
        error = caller.refuse(WAITS_AND_TRANSACTS)
        if not self._has_waited:
            self.needs_one_step = True
            # A cancellation passes the method's handlers of errors, which may have effects.
            self._scope.cancel()
            await anyio.lowlevel.checkpoint()
        raise error
