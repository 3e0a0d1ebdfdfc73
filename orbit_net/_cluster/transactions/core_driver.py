"""What coordinators and participants do alike with what their cores say."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

import anyio

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.timer import Timer
from orbit_net._cluster.transactions.core.step import Step
from orbit_net._cluster.transactions.journal import Journal
from orbit_net._rpc.deadline import detached

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable

    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.core.step import News, Outgoing
    from orbit_net._cluster.transactions.journal import Log
    from orbit_net._cluster.transactions.transport import Cancellable
    from orbit_net.errors import StorageError


Record = TypeVar("Record")
Answer = TypeVar("Answer")


class Core(Protocol[Record]):
    """What has to be done as time goes by; see :mod:`orbit_net._cluster.transactions.core`."""

    def due(self) -> float | None:
        """Return when :meth:`tick` has something to do, or None while there is nothing."""

    def tick(self, now: float) -> Step[Record]:
        """Let time pass."""


class CoreDriver(Generic[Record]):
    """Owns the log, the clock and the tasks of one core.

    ``send`` begins to send a message, ``publish`` takes the news of a step, ``failed`` the first error of the log: from
    then on nothing is said any more, for only the log knows what is true. ``kind`` is as of :class:`TaskOwner`.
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
        self._core = core
        self._journal: Journal[Record] = Journal(log, self._fail)
        self._alarm = Timer(core.due, self._tick)
        self._tasks = TaskOwner(kind)
        self._send = send
        self._publish = publish
        self._failed = failed
        self._open = False
        self._in_flight: set[Hashable] = set()
        self._asking: dict[Cancellable, None] = {}  # in the order in which they began

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Any:
        """Return what the log holds, and serve. Raises :class:`StorageError`; everything is closed then."""
        await self._tasks.open()
        try:
            stored = await self._journal.load()
        except BaseException:
            await self.close()
            raise
        self._tasks.start_soon(self._journal.run)
        self._tasks.start_soon(self._journal.shorten)
        self._tasks.start_soon(self._alarm.run)
        self._open = True
        return stored

    async def close(self) -> None:
        """End the tasks, write what is left, and close the log."""
        self.stop()
        self._cancel()
        try:
            await self._tasks.close()
        finally:
            await self._journal.close()

    def stop(self) -> None:
        """Do nothing any more of what the core says. Does not wait."""
        self._open = False

    @property
    def serving(self) -> bool:
        """Whether the log is read, and works."""
        return self._open and self.failure is None

    @property
    def state(self) -> str:
        """What a ``repr`` says of it."""
        return "failed" if self.failure is not None else "serving" if self._open else "closed"

    def _fail(self, error: StorageError) -> None:
        self.failure = error
        # A Prepare that a transport tries again would lock actors for a coordinator that cannot decide any more.
        self._cancel()
        if self._failed is not None:
            self._failed(error)

    def _cancel(self) -> None:
        for asked in list(self._asking):
            asked.cancel()

    # --- steps -----------------------------------------------------------------------------------

    def do(self, step: Step[Record]) -> None:
        """Send what may be sent now, persist, then send and publish the rest. Never waits."""
        # What a core says after the log has failed rests on records that may not be there.
        if not self.serving:
            return
        if step.now:
            self._send_all(step.now)
        self._journal.submit(step, partial(self._follow, step))
        self._alarm.nudge()

    def _follow(self, step: Step[Record]) -> None:
        self._send_all(step.after)
        if self._publish is not None:
            for news in step.news:
                self._publish(news)

    def _send_all(self, messages: Iterable[Outgoing]) -> None:
        for outgoing in messages:
            self._send(outgoing)

    def reply(self, step: Step[Record], take: Callable[[TransactionMessage], None]) -> None:
        """Do a step, and hand the first of its messages to ``take``, for somebody who has asked for it. Never waits.

        That is once what the message rests on is durable, and never if it will not be.
        """
        if step.now:
            # The acknowledgement of an abort. It rests on no record: a participant that forgets the abort in a crash is
            # in doubt again, asks, and hears that nobody knows the transaction, which is an abort (presumed abort).
            self._journal.submit(step, partial(self._follow, step))
            take(step.now[0].message)
        else:
            self._journal.submit(step, partial(self._reply, step, take))
        self._alarm.nudge()

    def _reply(self, step: Step[Record], take: Callable[[TransactionMessage], None]) -> None:
        first, *others = step.after
        take(first.message)
        if others or step.news:  # most steps have the answer, and nothing else to say
            self._follow(replace(step, after=tuple(others)))

    async def sync(self) -> None:
        """Wait until everything that the core has said is durable. Raises :class:`StorageError` if it never will be.

        Whoever asks for a state waits for this: the core is ahead of the disk, and a crash may take back what it knows.
        """
        await self._journal.written(Step())

    def nudge(self) -> None:
        """Take notice that the core may have something to do earlier than before."""
        self._alarm.nudge()

    def _tick(self) -> None:
        self.do(self._core.tick(anyio.current_time()))

    # --- messages --------------------------------------------------------------------------------

    def in_flight(self, key: Hashable) -> bool:
        """Whether a message that was begun under this key is still on its way."""
        return key in self._in_flight

    @property
    def under_way(self) -> int:
        """How many messages are on their way, each target counted."""
        return len(self._in_flight)

    def ask(
        self, keys: Collection[Hashable], ask: Callable[[], Awaitable[Answer]], take: Callable[[Answer], None]
    ) -> None:
        """Await ``ask()`` in a task of its own, and hand what it returns to ``take``; no effect once this is closed.

        ``keys`` are in flight until the answer is there, and not while it is taken: what follows from it may be the
        same message once more. The first error of the log ends all that is under way.
        """
        if self._tasks.running:
            self._in_flight.update(keys)
            self._tasks.start_soon(self._ask, keys, ask, take)

    def post(
        self,
        keys: Collection[Hashable],
        post: Callable[[Callable[[Answer | None], None]], Cancellable | None],
        take: Callable[[Answer], None],
    ) -> bool:
        """Do as :meth:`ask` without a task: ``post`` begins, and calls what it is given with the answer, later.

        It does so with None once what it returns is cancelled. Return False where it returns None, and has not begun.
        """
        if not self._tasks.running:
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
            with scope, detached():  # a message outlives the call that it follows from
                answer = await ask()
        finally:
            del self._asking[scope]
            self._in_flight.difference_update(keys)
        if not scope.cancelled_caught:
            take(answer)
