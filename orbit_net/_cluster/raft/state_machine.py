"""What users give: a state machine, and someone who wants to know who leads."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, TypeAlias, TypeGuard, runtime_checkable

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._cluster.raft.commands import RaftCommand
    from orbit_net.model import NodeId


@set_module("orbit_net.raft")
class StateMachine(Protocol):
    """The state that is the same on every node, because each applies the same commands in the same order.

    The methods run in the driver's task: they must not wait, and must depend on nothing but their arguments.
    """

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Apply a committed command; what is returned, or raised, goes to who proposed it, and the log goes on.

        What is no Exception goes there as a :class:`RaftError`, and into the log of this process.
        """
        ...

    def snapshot(self) -> bytes:
        """Return the whole state; a copy, for it is written in the background. What is raised is logged."""
        ...

    def restore(self, data: bytes) -> None:
        """Replace the whole state by a snapshot. What is raised stops the node: nobody knows what state is left."""
        ...


@set_module("orbit_net.raft")
@runtime_checkable
class IncrementalStateMachine(Protocol):
    """A state machine whose state is too large to be copied, or replaced, while everything else stands still.

    Between two steps of an iterator the node hears and answers the others. :class:`~orbit_net.raft.CopyOnWriteDict`
    keeps the state of one moment while commands are applied. What is raised means what it means for a
    :class:`StateMachine`.
    """

    def apply(self, index: int, command: RaftCommand) -> Any:
        """Apply a committed command, as :meth:`StateMachine.apply` does."""
        ...

    def snapshot_pieces(self) -> Iterator[bytes]:
        """Return the state of this moment in pieces of about a megabyte; further commands are applied meanwhile."""
        ...

    def restore_pieces(self, pieces: Iterator[bytes]) -> Iterator[None]:
        """Replace the whole state, a little in each step; nothing is applied meanwhile.

        The pieces are as long as the transport liked them, and have the same bytes in the same order.
        """
        ...


AnyStateMachine: TypeAlias = StateMachine | IncrementalStateMachine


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
    """Remembers nothing: for a cluster that only wants a leader."""

    def apply(self, index: int, command: RaftCommand) -> None:
        """Do nothing."""

    def snapshot(self) -> bytes:
        """Return nothing."""
        return b""

    def restore(self, data: bytes) -> None:
        """Do nothing."""


@set_module("orbit_net.raft")
class RaftEventHandler:
    """Told, in order, of what changes; override what matters. Exceptions are logged and go no further.

    The calls come from a task of their own, so they may wait; while one waits the next ones queue, 256 at the most.
    """

    async def on_leader_elected(self, leader: NodeId, term: int) -> None:
        """A leader is known, this node or another."""

    async def on_leader_lost(self, leader: NodeId, term: int) -> None:
        """``leader`` does not lead any more, or is not heard."""

    async def on_term_changed(self, term: int) -> None:
        """A new term has begun."""
