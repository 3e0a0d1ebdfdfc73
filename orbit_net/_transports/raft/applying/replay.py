"""Holds the replay of a log to the outcomes that its entries have had. See ``core/outcome_history.py``.

A replay also applies the entries that have raised, because ``apply`` may change the state before it raises. If such an
entry succeeds instead, only a restore can undo it. So the node *rewinds*: it restores its snapshot, and applies the
entries after it again, without that one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._transports.group.entries import MARK
from orbit_net._transports.group.receipts import repetition
from orbit_net._transports.group.state import KeyedCommand
from orbit_net._transports.raft.commands import decode_command
from orbit_net.errors import StateMachineFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence

    from orbit_net._transports.group.state import SystemState
    from orbit_net._transports.raft.core.messages import Entry
    from orbit_net._transports.raft.core.outcome_history import OutcomeHistory
    from orbit_net._transports.raft.state_machine import AnyStateMachine


def changed_outcome(index: int, error: BaseException) -> StateMachineFailed:
    """Return the error that stops a node on which an entry raises that has succeeded before."""
    return StateMachineFailed(
        f"apply() raised {type(error).__name__} at Raft entry {index}, which this node has applied before without an "
        "exception. Remove the cause, such as new code that cannot apply an old command or a locked database, and "
        "restart this node"
    )


class Replay:
    """Repeats the outcomes in ``history`` on ``machine`` and ``system``.

    Attributes:
        left_out: The entries that have succeeded although they must not, and that a rewind therefore skips.
    """

    def __init__(self, machine: AnyStateMachine, system: SystemState, history: OutcomeHistory) -> None:
        self.left_out: set[int] = set()
        self._machine = machine
        self._system = system
        self._history = history

    def add_receipt(self, index: int, keyed: KeyedCommand, result: Any) -> Any:
        """Store the receipt of a keyed command, with the result of its first run, and return its outcome."""
        if (text := self._history.earlier_result(index)) is not None:
            result = repetition(index, text).result
        outcome = self._system.record(index, keyed, result)
        name, _, now, *_ = keyed.stamp
        if (receipt := self._system.receipts.find(name, now)) is not None:
            self._history.record_result(index, receipt.result)
        return outcome

    def rewinding(self, restoring: Callable[[], Iterator[None]], entries: Sequence[Entry]) -> Generator[None]:
        """Restore and apply ``entries`` until each has had its outcome, yielding between steps.

        This node has applied all of them in this run. Raises :class:`StateMachineFailed`, or as the restore does.
        """
        while True:
            yield from restoring()
            for entry in entries:
                if entry.command and entry.index not in self.left_out and not self._repeat(entry):
                    self.left_out.add(entry.index)
                    break
                yield
            else:
                return

    def _repeat(self, entry: Entry) -> bool:
        """Apply an entry, and return False if it has succeeded although it has raised before."""
        has_raised = self._history.has_raised(entry.index)
        try:
            apply_entry(self._machine, self._system, entry, self.add_receipt)
        except StateMachineFailed:
            raise
        except BaseException as error:
            reraise_fatal(error)
            if not has_raised:
                raise changed_outcome(entry.index, error) from error
            return True
        return not has_raised


def apply_entry(
    machine: AnyStateMachine, system: SystemState, entry: Entry, add_receipt: Callable[[int, KeyedCommand, Any], Any]
) -> None:
    """Apply an entry with a command in one step. Raises as the state machine does."""
    if not entry.command.startswith(MARK):
        machine.apply(entry.index, decode_command(entry.command))
    elif isinstance(keyed := system.apply(entry.index, entry.command), KeyedCommand):
        add_receipt(entry.index, keyed, machine.apply(entry.index, decode_command(keyed.command)))
