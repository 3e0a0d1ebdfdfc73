"""Applies committed Raft entries and snapshots to the state machine, in bounded batches.

Unusual state machines are treated as follows:

- ``apply`` calls ``consensus.close()``: no later command is applied. If it then raises, its own command does not count
  as applied either.
- A decorator hides an ``async def apply``: ``propose`` raises ``RaftError``, and the command has no effect.

After an exception other than a ``GRPCError``, nothing is applied until the check in ``core/outcomes.py`` has a verdict.
If no voter confirms the exception, the nodes without the proposer log it as a warning, at most once an hour.
The exception is then stored, before it counts as the command's result. ``replay.py`` holds later runs to it.

A plain ``apply`` may return the coroutine of a function with another name, as in ``return self.notify()``. The proposer
gets that coroutine as ``applied.result``, and can await it.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from contextlib import closing
from functools import partial
from math import inf
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, cast

from anyio.lowlevel import checkpoint
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import clock
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.contracts import completed, not_run
from orbit_net._base.log.rate_limit import OUTAGE, KeyedLogRateLimiter, LogRateLimiter
from orbit_net._base.validation import shown
from orbit_net._transports.group.entries import MARK
from orbit_net._transports.group.section import read_section
from orbit_net._transports.group.state import KeyedCommand
from orbit_net._transports.raft.applying.carried_log import CarriedLog, replaying
from orbit_net._transports.raft.applying.replay import Replay, changed_outcome
from orbit_net._transports.raft.commands import UserCommand, decode_command
from orbit_net._transports.raft.core.messages import Entry, Snapshot
from orbit_net._transports.raft.core.outcomes import Verdict
from orbit_net._transports.raft.state_machine import companion_of_apply, is_incremental
from orbit_net.errors import RaftError, StateMachineFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

    from orbit_net._transports.group.state import SystemState
    from orbit_net._transports.raft.applying.outcome_exchange import OutcomeExchange
    from orbit_net._transports.raft.applying.waiters import Waiters
    from orbit_net._transports.raft.core.log import RaftLog
    from orbit_net._transports.raft.core.messages import Ready
    from orbit_net._transports.raft.state_machine import AnyStateMachine, StateMachine


_log = logging.getLogger("orbit_net.raft")

_ENTRIES: Final = 1_000
"""Maximum entries per batch, so that other tasks can run between batches."""
_SECONDS: Final = 0.01
"""Time after which a batch ends: a fifth of the default heartbeat interval. It is measured on the event loop's clock,
so that a simulation stays deterministic.
"""
_WORK: Final = 2_000
"""Maximum work units per batch, for a state machine that applies commands in steps. A unit is a few microseconds."""
_REMINDER: Final = 3_600.0
"""Seconds between warnings of one type of exception from ``apply``. A state machine may refuse commands with it."""


class MachineFailed(RaftError):
    """The state machine failed to restore a snapshot, so its state is unknown."""


class Applier:
    """Applies entries and restores snapshots in log order, one batch per :meth:`work`, and resolves ``waiters``.

    System entries go to ``system``, and all others to ``machine``. ``index`` is the last applied index. ``wake`` is
    called when :meth:`work` can continue after a pause. ``initial_state`` is the state before the first entry, if the
    snapshot of ``log`` is at index 0. ``store`` returns whether the outcomes up to an index are durable, and otherwise
    starts to write them.
    """

    def __init__(
        self,
        machine: AnyStateMachine,
        system: SystemState,
        waiters: Waiters,
        outcomes: OutcomeExchange,
        log: RaftLog,
        *,
        store: Callable[[int], bool],
        initial_state: Iterable[bytes],
        wake: Callable[[], None],
    ) -> None:
        self.index = log.applied
        self.system = system
        self.stopped = False
        """Set when the node starts to close. No further entry is applied."""
        self.busy = False
        """Whether work is pending."""
        self.grown = 0
        """Total bytes of applied commands."""
        self.has_had_command = False
        """Whether the state machine has been given a ``UserCommand`` in this run."""
        self.failure: Exception | None = None
        """The exception of the entry after ``index``, until it is checked and stored."""
        self.is_waiting = False
        """Whether the next entry waits for the voters or the storage. Call :meth:`work` in each turn meanwhile."""
        self._raft_log = log
        self._initial_state = initial_state
        self._store = store
        self._history = outcomes.history
        self._replay = Replay(machine, system, outcomes.history)
        self._replay_end: float = inf
        """The last entry that may have had an outcome before this run. The survey determines it."""
        self._verdict = Verdict.PENDING
        self._outcomes = outcomes
        self._machine = machine
        self._waiters = waiters
        self._wake = wake
        self._clock = clock()
        self._pauses = 0
        self._queue: deque[Entry | Snapshot] = deque()
        self._restoring: Generator[None, None, None] | None = None
        self._stepwise = _stepwise(machine)
        self._applying: Generator[int, None, Any] | None = None
        self._keyed: KeyedCommand | None = None
        """The command that is being applied, if its result needs a receipt."""
        self._budget = 0
        self._is_failure_logged = False
        self._was_binding = False
        """Whether the latest exception repeats one that this node or a voter has already stored."""
        self._rewind_log = LogRateLimiter(OUTAGE)
        self._not_applied_log = LogRateLimiter(OUTAGE)
        self._raised_log = KeyedLogRateLimiter(_REMINDER)

    @property
    def is_restoring(self) -> bool:
        """Whether the state machine has restored only a part of a snapshot."""
        return self._restoring is not None

    def take(self, ready: Ready, leader: str | None) -> None:
        """Queue the snapshot, committed entries and confirmed reads of a ``Ready``."""
        if ready.snapshot is not None:
            self._queue.append(ready.snapshot)
        self._queue.extend(ready.committed)
        for read in ready.reads:
            self._waiters.read_confirmed(read, leader)
        self.busy = True

    @property
    def is_between_entries(self) -> bool:
        """Whether the state is exactly that at ``index``, with no command or restore under way or interrupted."""
        return self._applying is None and self._restoring is None and self.failure is None and not self.stopped

    @property
    def may_rewind(self) -> bool:
        """Whether an entry is still to be applied that may need the current snapshot. See ``replay.py``."""
        return self.index < self._history.last_binding

    def pause(self) -> None:
        """Leave the state unchanged until the matching :meth:`resume`. Reads up to ``index`` still complete."""
        self._pauses += 1

    def resume(self) -> None:
        """End one :meth:`pause`."""
        self._pauses -= 1
        self.busy = True
        self._wake()

    def work(self) -> None:
        """Apply one batch. Raises :class:`MachineFailed` or :class:`StateMachineFailed` if the node must stop."""
        if self._pauses or self.stopped:
            self.busy = False
        else:
            self.is_waiting = False
            if self.failure is None:
                self._apply_batch()
            else:
                self._finish_failed(self.failure)
            self.busy = bool(self._queue) and not self.is_waiting
        if self._restoring is None:
            self._waiters.applied(self.index)

    def _apply_batch(self) -> None:
        self._budget = _WORK
        end = self._clock() + _SECONDS
        for _ in range(min(_ENTRIES, len(self._queue))):
            first = self._queue[0]
            is_done = self._restore(first) if isinstance(first, Snapshot) else self._apply(first)
            if not is_done:
                return
            self.index = first.index
            self._queue.popleft()
            if self.stopped or self._clock() >= end:
                return

    def _finish_failed(self, error: Exception) -> None:
        """Finish the entry that has raised, if its check allows. Reads and snapshots can follow before the next."""
        entry = cast("Entry", self._queue[0])
        if self._conclude(entry, error):
            self.index = entry.index
            self._queue.popleft()

    def _restore(self, snapshot: Snapshot) -> bool:
        """Run one restore step and return whether it was the last."""
        if self._restoring is None:
            self._restoring = restoring(self._machine, self.system, snapshot.data)
        if not self._step(self._restoring, snapshot.index):
            return False
        self._history.forget(snapshot.index)
        self._waiters.skip_to(snapshot.index, snapshot.term)
        return True

    def _step(self, steps: Generator[None, None, None], index: int) -> bool:
        """Run one step of a restore and return whether it was the last. A failure can leave the state inconsistent."""
        try:
            next(steps)
        except StopIteration:
            self._restoring = None
        except StateMachineFailed:
            raise
        except BaseException as error:
            reraise_fatal(error)
            text = f"the state machine cannot restore the snapshot at {index}: {type(error).__name__}"
            raise MachineFailed(text) from error
        return self._restoring is None

    def _apply(self, entry: Entry) -> bool:
        """Apply one entry, and return whether it is finished.

        An exception of the state machine is the command's result and goes to the proposer, unless it stops the node.
        One that is not an :class:`Exception` is logged and passed on as a :class:`RaftError`.
        """
        if entry.term > self._waiters.term:
            self._waiters.reached(entry.index, entry.term)
        result: Any = None
        if entry.command:
            if entry.index <= self._replay_end and (is_finished := self._before_replay(entry)) is not None:
                return is_finished
            try:
                result = self._execute(entry)
            except StateMachineFailed as error:
                self.stopped = True
                error.add_note(f"Raft entry {entry.index} was not applied on this node")
                raise
            except Exception as error:  # noqa: BLE001 - a state machine may raise anything
                if self.stopped:  # apply() has closed its node
                    _log.error("applying Raft entry %d failed", entry.index, exc_info=True)
                    return False
                return self._check_exception(entry, error)
            except BaseException as error:  # noqa: BLE001 - likewise
                reraise_fatal(error)
                _log.error("applying Raft entry %d failed", entry.index, exc_info=True)
                failure = RaftError(f"the state machine failed with {type(error).__name__}")
                failure.__cause__ = error
                return self._check_exception(entry, failure, is_logged=True)
        if self._applying is not None:
            return False
        if entry.index <= self._replay_end:
            if self._history.is_binding(entry.index):
                return self._rewind(entry)
            self._history.record_success(entry.index)
        if self._keyed is not None:
            result = self._replay.add_receipt(entry.index, self._keyed, result)
            self._keyed = None
        waiters = self._waiters
        if entry.index in waiters.entries:
            waiters.done(entry, result)
        elif waiters.forwarded is not None:
            waiters.forwarded.applied(entry, result, None)
        return True

    def _before_replay(self, entry: Entry) -> bool | None:
        """Return None if a command with an earlier outcome can be applied now, and otherwise whether it is finished."""
        if self._restoring is not None:
            return self._go_on_rewinding(entry, self._restoring)
        if self._replay_end == inf:
            if not self._outcomes.survey(entry.index):
                self.is_waiting = True
                return False
            self._replay_end = max(self._history.applied, self._outcomes.surveyed or 0)
        # The leader's snapshot is about to replace the state, and has already replaced the one that a rewind needs.
        if (
            self._applying is None
            and entry.index <= self._raft_log.snapshot.index
            and self._history.is_binding(entry.index)
        ):
            return self._skip_to_snapshot()
        return None

    def _skip_to_snapshot(self) -> bool:
        """Drop the entries before the leader's snapshot, and return that the current one is not finished.

        A command may change the state before it raises. If only that one were left out, the next commands and reads
        would see a state that never existed.
        """
        while self._queue and not isinstance(self._queue[0], Snapshot):
            self._queue.popleft()
        return False

    def _rewind(self, entry: Entry) -> bool:
        """Start to undo an entry that has succeeded against a binding exception, and return whether it is finished."""
        self._keyed = None
        snapshot = self._raft_log.snapshot
        if entry.index <= snapshot.index:  # the leader's, which has arrived during a command of several steps
            return self._skip_to_snapshot()
        level = self._rewind_log.level(time.monotonic())
        text = "Raft entry %d has raised an exception before, but not in this replay: restoring the state without it"
        _log.log(level, text, entry.index)
        self._replay.left_out.add(entry.index)
        data = snapshot.data if snapshot.index else self._initial_state
        entries = self._raft_log.slice(snapshot.index + 1, self.index)
        self._restoring = self._replay.rewinding(partial(restoring, self._machine, self.system, data), entries)
        return self._go_on_rewinding(entry, self._restoring)

    def _go_on_rewinding(self, entry: Entry, steps: Generator[None, None, None]) -> bool:
        end = self._clock() + _SECONDS
        for _ in range(_ENTRIES):
            if self._step(steps, self._raft_log.snapshot.index):
                return self._leave_out(entry)
            if self.stopped or self._clock() >= end:
                break
        return False

    def _leave_out(self, entry: Entry) -> bool:
        """Treat an entry as one that has raised again. It is checked too: a voter's success overrules the exception."""
        error = RaftError(f"Raft entry {entry.index} was not applied, because it has raised an exception before")
        return self._check_exception(entry, error, is_logged=True)

    def _check_exception(self, entry: Entry, error: Exception, *, is_logged: bool = False) -> bool:
        """Start the check of an exception of ``apply``, and return whether its entry is finished."""
        self._keyed = None
        if self._history.has_succeeded(entry.index):
            self.stopped = True
            raise changed_outcome(entry.index, error) from error
        self._was_binding = self._history.is_binding(entry.index)
        self._history.record(entry.index)
        self._is_failure_logged = is_logged
        # A status is a response to the proposer, as in the key space, and not a failure. But new code may raise one at
        # a command that has succeeded while this node was away.
        is_missed = self._history.applied < entry.index <= self._replay_end and not self._was_binding
        if isinstance(error, GRPCError) and not is_missed:
            self._pass_on(entry, error, is_suspect=False)
            return True
        self.failure = error
        self._verdict = Verdict.PENDING
        self._outcomes.start(entry.index, error)
        return self._conclude(entry, error)

    def _conclude(self, entry: Entry, error: Exception) -> bool:
        if self._verdict is Verdict.PENDING:
            self._verdict = self._outcomes.verdict()
        is_status = isinstance(error, GRPCError)
        if self._verdict is Verdict.PENDING or not (self._was_binding or is_status or self._store(entry.index)):
            self.is_waiting = True
            return False
        self.failure = None
        self._pass_on(entry, error, is_suspect=self._verdict is Verdict.UNCONFIRMED and not is_status)
        return True

    def _pass_on(self, entry: Entry, error: Exception, *, is_suspect: bool) -> None:
        """Give an exception to its proposer as the command's result, or else log it."""
        if self._waiters.failed(entry, error) or self._is_failure_logged:
            return
        if not (is_suspect and self._raised_log.count(type(error).__name__, time.monotonic())):
            _log.debug("applying Raft entry %d raised %s", entry.index, shown(error))
            return
        _log.warning(
            "applying Raft entry %d raised %s, and no other voter could confirm that it raises there too. This node "
            "takes it for the command's result. To refuse a command without this warning, return a value or raise "
            "GRPCError. To stop the node instead, raise StateMachineFailed",
            entry.index,
            type(error).__name__,
            exc_info=error,
        )

    def _execute(self, entry: Entry) -> Any:
        """Run or resume a command. If the budget ends first, ``_applying`` is set and the result means nothing."""
        steps, self._applying = self._applying, None
        if steps is None:
            data = entry.command
            self.grown += len(data)
            if data.startswith(MARK):
                outcome = self.system.apply(entry.index, data)
                if not isinstance(outcome, KeyedCommand):
                    return outcome
                self._keyed, data = outcome, outcome.command
            command = decode_command(data)
            if type(command) is UserCommand:
                self.has_had_command = True
            if self._stepwise is None:
                result = self._machine.apply(entry.index, command)
                # A wrapper may hide an async apply. Any other coroutine is a result, for the proposer to await.
                if type(result) is CoroutineType and result.__name__ == "apply":
                    error = self._not_applied(entry, result)
                    if entry.membership is None:  # a change of members takes effect without the state machine
                        raise error
                    return None
                return result
            steps = self._stepwise(entry.index, command)
        try:
            while self._budget > 0:
                self._budget -= next(steps)
        except StopIteration as end:
            return end.value
        self._applying = steps
        return None

    def _not_applied(self, entry: Entry, coroutine: object) -> RaftError:
        """Log that ``apply`` has returned a coroutine, and return the error for the proposer.

        The node goes on, as after an exception of ``apply``. If it stopped, this entry would stop it at each restart.
        """
        reason = not_run("apply()", coroutine)
        level = self._not_applied_log.level(time.monotonic(), logging.ERROR)
        _log.log(level, "Raft entry %d was not applied: %s", entry.index, reason)
        return RaftError(f"Raft entry {entry.index} was not applied: {reason}")


def _stepwise(machine: AnyStateMachine) -> Callable[[int, Any], Generator[int, None, Any]] | None:
    """Return the machine's ``_apply_steps``, unless its ``apply`` is overridden.

    That is ``apply`` as a generator, which yields the work done since its last step. The key space has it, because
    one command can delete millions of keys.
    """
    steps: Callable[[int, Any], Generator[int, None, Any]] | None = companion_of_apply(machine, "_apply_steps")
    return steps


def restoring(machine: AnyStateMachine, system: SystemState, data: Iterable[bytes]) -> Generator[None, None, None]:
    """Restore ``machine`` and ``system`` from snapshot data, yielding between steps."""
    log = CarriedLog.decode(data)
    restored, rest = yield from read_section(log.state or ())
    # Otherwise the group has had no state machine, and so no command for one, or its log has no initial state.
    if rest is not None and log.state is not None:
        yield from _restoring_machine(machine, rest)
    yield from replaying(machine, restored, log.entries)
    system.replace_with(restored)


def _restoring_machine(machine: AnyStateMachine, data: Iterable[bytes]) -> Generator[None, None, None]:
    if is_incremental(machine):
        steps: Any = machine.restore_pieces(iter(data))
        if steps is not None:  # a plain method has restored in one step
            yield from steps
        return
    restore: Callable[[bytes], object] = cast("StateMachine", machine).restore
    completed("restore()", restore(b"".join(data)))


async def restore_at_start(machine: AnyStateMachine, system: SystemState, data: Iterable[bytes]) -> None:
    """Restore both on the event loop, and let other tasks run between batches of steps."""
    now = clock()
    end = now() + _SECONDS
    with closing(restoring(machine, system, data)) as steps:
        for _ in steps:
            if now() >= end:
                await checkpoint()
                end = now() + _SECONDS
