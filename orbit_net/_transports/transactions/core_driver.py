"""Runs a sans-IO two-phase commit state machine: persists its records, sends its messages and sets its timers."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

import anyio

from orbit_net._base.aio.alarm import Alarm
from orbit_net._base.aio.tasks import Signal, TaskOwner, start_shared
from orbit_net._rpc.call_variables import outside_call
from orbit_net._rpc.deadline import detached
from orbit_net._transports.transactions.core.effects import Effects
from orbit_net._transports.transactions.storage.journal import Journal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable

    from orbit_net._transports.transactions.core.effects import News, Outgoing
    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.storage.journal import Log
    from orbit_net._transports.transactions.transport import Cancellable
    from orbit_net.errors import StorageError


Record = TypeVar("Record")
Answer = TypeVar("Answer")


class Core(Protocol[Record]):
    """The timer interface of the coordinator core and the participant core."""

    def due(self) -> float | None:
        """Return when :meth:`tick` must next be called, or None."""

    def tick(self, now: float) -> Effects[Record]:
        """Process the timers that are due."""


class CoreDriver(Generic[Record]):
    """Owns the log, the timer and the tasks of one core.

    Args:
        kind: The owner's name in errors, as for :class:`TaskOwner`.
        core: The state machine.
        log: Its log.
        send: Starts sending a message.
        publish: Receives each notification once it is durable.
        failed: Receives the first log error. Nothing is sent after it, since the log's contents are unknown.
    """

    def __init__(
        self,
        kind: str,
        core: Core[Record],
        log: Log,
        *,
        send: Callable[[Outgoing], None],
        publish: Callable[[News], None] | None = None,
        failed: Callable[[StorageError], None] | None = None,
    ) -> None:
        self.failure: StorageError | None = None
        self.stopped = Signal()
        """Set when :attr:`serving` becomes false. Several drivers may share one signal."""
        self._core = core
        self._journal: Journal[Record] = Journal(log, self._fail)
        self._alarm = Alarm(core.due, self._tick)
        self.tasks = TaskOwner(kind)
        self._send = send
        self._publish = publish
        self._failed = failed
        self._open = False
        self._in_flight: set[Hashable] = set()
        self._asking: dict[Cancellable, None] = {}  # in start order

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Any:
        """Load the log, start the tasks and return the log's contents. On :class:`StorageError` nothing stays open."""
        with outside_call():
            await self.tasks.open()
        try:
            stored = await self._journal.load()
        except BaseException:
            await self.close()
            raise
        start_shared(self.tasks, self._journal.run)
        start_shared(self.tasks, self._journal.shorten)
        start_shared(self.tasks, self._journal.flush_lazy)
        start_shared(self.tasks, self._alarm.run)
        self._open = True
        return stored

    async def close(self) -> None:
        """Stop the tasks, flush the remaining records and close the log."""
        self.stop()
        self._cancel()
        try:
            await self.tasks.close()
        finally:
            await self._journal.close()

    def stop(self) -> None:
        """Stop executing effects. Does not wait."""
        self._open = False
        self.stopped.set()

    @property
    def serving(self) -> bool:
        """Whether the log has been loaded and has not failed."""
        return self._open and self.failure is None

    @property
    def writes(self) -> int:
        """The number of writes to the log since it was opened."""
        return self._journal.writes

    @property
    def state(self) -> str:
        """A word for the owner's ``repr``."""
        return "failed" if self.failure is not None else "serving" if self._open else "closed"

    def fail(self, error: StorageError) -> None:
        """Stop for good, because a log that the owner writes itself has failed."""
        self._fail(error)

    def _fail(self, error: StorageError) -> None:
        self.failure = error
        self.stopped.set()
        # A retried Prepare would lock actors for a coordinator that can no longer decide.
        self._cancel()
        if self._failed is not None:
            self._failed(error)

    def _cancel(self) -> None:
        for asked in list(self._asking):
            asked.cancel()

    # --- effects ---------------------------------------------------------------------------------

    def do(self, effects: Effects[Record]) -> None:
        """Execute effects: send their immediate messages, persist, then send and publish the rest. Never waits."""
        # After a log failure, the core's output depends on records that may be lost.
        if not self.serving:
            return
        if effects.now:
            self._send_all(effects.now)
        self._journal.submit(effects, partial(self._follow, effects))
        self._alarm.nudge()

    def _follow(self, effects: Effects[Record]) -> None:
        self._send_all(effects.after)
        if self._publish is not None:
            for news in effects.news:
                self._publish(news)

    def _send_all(self, messages: Iterable[Outgoing]) -> None:
        for outgoing in messages:
            self._send(outgoing)

    def reply(self, effects: Effects[Record], take: Callable[[TransactionMessage], None]) -> None:
        """Execute effects, but pass their first message to ``take`` instead of sending it. Never waits.

        ``take`` is called once the records that the message depends on are durable, and never if the log fails.
        """
        if effects.now:
            # The acknowledgement of an abort depends on no record: after a crash, presumed abort gives the same result.
            self._journal.submit(effects, partial(self._follow, effects))
            take(effects.now[0].message)
        else:
            self._journal.submit(effects, partial(self._reply, effects, take))
        self._alarm.nudge()

    def _reply(self, effects: Effects[Record], take: Callable[[TransactionMessage], None]) -> None:
        first, *others = effects.after
        take(first.message)
        if others or effects.news:  # usually there is only the response
            self._follow(replace(effects, after=tuple(others)))

    def persist(self, records: tuple[Any, ...], follow: Callable[[], None]) -> None:
        """Write records in one batch, and call ``follow`` once they and all earlier ones are durable. Never waits.

        ``follow`` is not called if the log fails or closes.
        """
        self._journal.submit(Effects(records=records), follow)

    async def sync(self) -> None:
        """Wait until all of the core's records are durable. Raises :class:`StorageError` if the log fails.

        Call this before revealing the core's state, which is ahead of the disk.
        """
        await self._journal.written(Effects())

    def nudge(self) -> None:
        """Reschedule the timer, because the core's next deadline may be earlier."""
        self._alarm.nudge()

    def _tick(self) -> None:
        self.do(self._core.tick(anyio.current_time()))

    # --- messages --------------------------------------------------------------------------------

    def in_flight(self, key: Hashable) -> bool:
        """Return whether a message with this key is in flight."""
        return key in self._in_flight

    @property
    def under_way(self) -> int:
        """The number of messages in flight, counting each target."""
        return len(self._in_flight)

    def ask(
        self, keys: Collection[Hashable], ask: Callable[[], Awaitable[Answer]], take: Callable[[Answer], None]
    ) -> None:
        """Await ``ask()`` in a new task and pass the result to ``take``. Does nothing once the driver is closed.

        ``keys`` are in flight until just before ``take`` runs, so that it can resend the same message. A log error
        cancels the task.
        """
        if self.tasks.running:
            self._in_flight.update(keys)
            self.tasks.start_soon(self._ask, keys, ask, take)

    def post(
        self,
        keys: Collection[Hashable],
        post: Callable[[Callable[[Answer | None], None]], Cancellable | None],
        take: Callable[[Answer], None],
    ) -> bool:
        """Like :meth:`ask`, but without a task: ``post`` starts the request and later calls its argument.

        That callback gets the response, or None after cancellation. Returns False if ``post`` declines with None.
        """
        if not self.tasks.running:
            return True

        def answered(answer: Answer | None) -> None:
            assert posted is not None
            del self._asking[posted]
            self._in_flight.difference_update(keys)
            if answer is not None:
                take(answer)

        posted = post(answered)
        if posted is None:
            return False
        self._asking[posted] = None
        self._in_flight.update(keys)
        return True

    async def _ask(
        self, keys: Collection[Hashable], ask: Callable[[], Awaitable[Answer]], take: Callable[[Answer], None]
    ) -> None:
        scope = anyio.CancelScope()
        self._asking[scope] = None
        try:
            with scope, detached():  # a message outlives the call that caused it
                answer = await ask()
        finally:
            del self._asking[scope]
            self._in_flight.difference_update(keys)
        if not scope.cancelled_caught:
            take(answer)
