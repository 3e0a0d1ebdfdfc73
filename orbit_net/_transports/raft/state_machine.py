"""The interfaces that a Raft application implements: state machines and event handlers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, TypeGuard, runtime_checkable

from orbit_net._base.contracts import Method, implements
from orbit_net._base.public import set_module
from orbit_net._transports.raft.commands import UserCommand
from orbit_net.errors import StateMachineFailed

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._transports.raft.commands import RaftCommand
    from orbit_net.model import NodeId

NO_STATE_MACHINE: Final = "this Raft node has no state machine, so it cannot %s: pass state_machine= on every member"


@set_module("orbit_net.raft")
class StateMachine(Protocol):
    """The replicated state. Every node applies the same commands in the same order.

    The methods are plain ``def``, not ``async def``. They run on the event loop, so they must not block. They must be
    deterministic.
    """

    def apply(self, index: int, command: RaftCommand, /) -> Any:
        """Apply a committed command. The return value or exception goes to the proposer.

        After an exception other than a ``GRPCError``, the node queries the voters, and stops if one of them has applied
        the command without an exception. :class:`~orbit_net.errors.StateMachineFailed` always stops this node.

        A replay keeps each command's outcome. If one that has succeeded raises, the node stops. If one that has raised
        succeeds, the node restores its snapshot, and applies the log without that command.

        A :class:`BaseException` outside the :class:`Exception` hierarchy is logged, and the proposer gets a
        :class:`RaftError`.
        """
        ...

    def snapshot(self) -> bytes:
        """Return the whole state as bytes. If this raises, the error is logged and no snapshot is taken.

        A node with an empty log also calls it at its start, which fails if this raises.
        """
        ...

    def restore(self, data: bytes, /) -> None:
        """Replace the whole state with a snapshot. If this raises, the node stops, because its state is unknown."""
        ...


@set_module("orbit_net.raft")
@runtime_checkable
class IncrementalStateMachine(Protocol):
    """A state machine that takes and restores snapshots in steps, for state too large to copy in one.

    The node processes messages between steps. :class:`~orbit_net.raft.CopyOnWriteDict` provides a consistent view while
    commands are applied. Exceptions are handled as for a :class:`StateMachine`.
    """

    def apply(self, index: int, command: RaftCommand, /) -> Any:
        """Apply a committed Raft command. The return value or exception goes to the caller that proposed it."""
        ...

    def snapshot_pieces(self) -> Iterator[bytes]:
        """Return the current state in chunks of about 1 MB.

        If this method contains ``yield``, commands wait until it has ended. If it returns an iterator, they are applied
        during the iteration, so freeze the state before returning.
        """
        ...

    def restore_pieces(self, pieces: Iterator[bytes], /) -> Iterator[None]:
        """Replace the whole state, yielding between steps. No command is applied meanwhile.

        The chunks have the snapshot's bytes in order, but not necessarily its original chunk boundaries.
        """
        ...


AnyStateMachine: TypeAlias = StateMachine | IncrementalStateMachine


_APPLY: Final = Method("apply", ("index", "command"))
_METHODS: Final = (_APPLY, Method("snapshot"), Method("restore", ("data",)))
_INCREMENTAL_METHODS: Final = (
    _APPLY,
    Method("snapshot_pieces", is_plain=False),
    Method("restore_pieces", ("pieces",), is_plain=False),
)


def check_state_machine(machine: object) -> None:
    """Raise :class:`ConfigurationError` if it is certain that ``machine`` cannot apply, snapshot or restore."""
    methods = _INCREMENTAL_METHODS if is_incremental(machine) else _METHODS
    implements("state_machine", machine, "a StateMachine, such as KeyValueStore()", methods)


def companion_of_apply(machine: object, name: str) -> Any:
    """Return a built-in state machine's method ``name``, or None if it has none or its ``apply`` is overridden."""
    owner = next((each for each in (machine, *type(machine).__mro__) if "apply" in getattr(each, "__dict__", ())), None)
    return getattr(machine, name, None) if name in getattr(owner, "__dict__", ()) else None


def is_incremental(machine: object) -> TypeGuard[IncrementalStateMachine]:
    """Return whether snapshots of ``machine`` are taken and restored in pieces.

    If it inherits both forms, a subclass that overrides only ``snapshot`` or ``restore`` has those called.
    """
    if not isinstance(machine, IncrementalStateMachine):
        return False
    classes = type(machine).__mro__
    for index, cls in enumerate(classes):
        if vars(cls).keys() & {"snapshot_pieces", "restore_pieces"}:
            overridden = any(vars(each).keys() & {"snapshot", "restore"} for each in classes[:index])
            return not (overridden and hasattr(cls, "snapshot") and hasattr(cls, "restore"))
    return True


class NoStateMachine:
    """The state machine of a node that only takes part in elections.

    It stops its node at the application's data. Otherwise its empty snapshot would erase that data on other members.
    """

    def apply(self, index: int, command: RaftCommand) -> None:
        """Ignore Raft's own commands. Raises :class:`StateMachineFailed` at any other."""
        if isinstance(command, UserCommand):
            raise StateMachineFailed(NO_STATE_MACHINE % "apply a UserCommand")

    def snapshot(self) -> bytes:
        """Return nothing."""
        return b""

    def restore(self, data: bytes) -> None:
        """Raise :class:`StateMachineFailed` unless the snapshot is empty."""
        if data:
            raise StateMachineFailed(NO_STATE_MACHINE % "restore a snapshot with data")


@set_module("orbit_net.raft")
class RaftEventHandler:
    """Base class for callbacks on leader and term changes. Override the methods that you need.

    Callbacks run in order on one separate task. They may wait, but later events wait with them, so start a long job in
    a task of its own. Up to 256 events queue meanwhile. Exceptions are logged and otherwise ignored.
    """

    async def on_leader_elected(self, leader: NodeId, term: int) -> None:
        """Called when a leader becomes known, whether it is this node or another.

        If it is this node, its state machine has applied every write that was acknowledged before the election.
        """

    async def on_leader_lost(self, leader: NodeId, term: int) -> None:
        """Called when ``leader`` has stepped down or is no longer in contact.

        If it is this node, that includes a node that fails or closes. Closing waits up to 5 s for this call.
        """

    async def on_term_changed(self, term: int) -> None:
        """Called when this node enters a new term."""
