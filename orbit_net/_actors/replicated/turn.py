"""The turn of one actor in a Raft group, and the features of an ``OrbitNode`` that it refuses. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NoReturn

from orbit_net._actors.classes.turn import Turn
from orbit_net._transports.streams.chain import CurrentInvocation
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.classes.turn import Owner
    from orbit_net._actors.replicated.step import Step
    from orbit_net.model import AddressableReference


class GroupTurn(Turn):
    """The turn in ``step`` of the actor that is stored in ``row``.

    Attributes:
        is_atomic: Whether a transactional method is running.
        is_reentrant: Whether the turn is that of a ``@reentrant`` method.
        broken_rule: The first rule of the group that the method has broken. The turn then fails.
    """

    __slots__ = ("broken_rule", "is_atomic", "is_reentrant", "row", "step")

    def __init__(self, owner: Owner, document: Document, step: Step, row: str, is_reentrant: bool) -> None:
        super().__init__(owner, document)
        self.step = step
        self.row = row
        self.is_atomic = False
        self.is_reentrant = is_reentrant
        self.broken_rule = ""

    def refuse(self, rule: str) -> InvocationFailed:
        """Fail the turn, and return the error to raise in its method.

        A method that catches this error would take it for another actor's refusal, such as a declined payment. So the
        turn fails even then.
        """
        self.broken_rule = self.broken_rule or rule
        return InvocationFailed(rule)

    @property
    def must_await_calls(self) -> bool:
        """Whether a call that has not started by the end of the turn is an error."""
        return self.is_atomic or not self.step.may_wait

    def check_may_send(self, reference: AddressableReference) -> None:
        """Refuse an invocation that leaves the step, unless the turn may wait for it."""
        if not self.step.may_wait:
            raise self.refuse(
                f"cannot call {reference} through a client or another node: in a Raft group, use self.actor()"
            )

    def invocation(self) -> CurrentInvocation:
        """Return what the running code may know about itself."""
        return _Unfenced(self)

    def atomically(self, name: str) -> _Atomically:
        """Run a transactional method. If it fails after a change, the turn is ``aborted``."""
        return _Atomically(self, name)

    def set_timer(
        self, name: str, method: str, arguments: Sequence[Any], after: float, every: float | None
    ) -> NoReturn:
        """Refuse a timer, which would need an instance that outlives its call."""
        raise self.refuse("an actor in a Raft group has no timers: set a reminder, or run the class on an OrbitNode")

    def cancel_timer(self, name: str) -> None:
        """Do nothing, since there is no timer."""

    def deactivate(self) -> None:
        """Do nothing, since the instance ends with its call."""

    def check_attributes(self, actor: object, made: Sequence[str]) -> None:
        """Refuse a value that the method has assigned to ``self.field`` in place of ``self.state.field``.

        ``made`` has the attributes that the instance had before the method, which are its own.
        """
        added = [name for name in vars(actor) if name not in made]
        for name in self.owner.definition.state.fields_among(added):
            is_property = hasattr(getattr(type(actor), name, None), "__get__")
            if not is_property and vars(actor)[name] != getattr(self.state, name, None):
                raise self.refuse(
                    f"nothing was saved: self.{name} is an attribute, which a Raft group discards after each call. "
                    f"Assign to self.state.{name}, or give the attribute another name"
                )


class _Atomically:
    """The block of a transactional method. Hot path: a generator would take three times as long."""

    __slots__ = ("_before", "_name", "_turn", "_was_atomic")

    def __init__(self, turn: GroupTurn, name: str) -> None:
        self._turn = turn
        self._name = name
        self._was_atomic = turn.is_atomic
        self._before = turn.changes(), turn.step.changes

    def __enter__(self) -> None:
        self._turn.is_atomic = True

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        turn = self._turn
        turn.is_atomic = self._was_atomic
        if error is not None and (turn.changes(), turn.step.changes) != self._before:
            turn.abort(self._name, error)


class _Unfenced(CurrentInvocation):
    __slots__ = ("_turn",)

    def __init__(self, turn: GroupTurn) -> None:
        super().__init__(turn.reference, None)
        self._turn = turn

    @property
    def fence(self) -> NoReturn:
        """No number could order the attempts of a call, of which only one commits."""
        raise self._turn.refuse("an actor in a Raft group has no fencing token: run the class on an OrbitNode")

    def __repr__(self) -> str:
        return f"<CurrentInvocation of {self.reference}>"
