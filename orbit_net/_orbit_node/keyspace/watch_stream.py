"""One etcd watch stream, which multiplexes many watches."""

from __future__ import annotations

import math
import operator
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._operations.etcd.errors import COMPACTED, STOPPED
from orbit_net._orbit_node.keyspace.core.mvcc import STEP
from orbit_net._orbit_node.keyspace.core.watches import Watch
from orbit_net.codec import Codec
from orbit_net.proto.etcdserverpb import WatchResponse

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._orbit_node.keyspace.core.watches import Watches
    from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
    from orbit_net.proto.etcdserverpb import ResponseHeader, WatchCreateRequest, WatchRequest
    from orbit_net.proto.mvccpb import Event, KeyValue
    from orbit_net.server import ServerStream


_ALL: Final = -1
"""The watch ID in a stream-wide progress response, or in the response to a failed create request."""
_REVISIONS: Final = 1_000
"""Maximum revisions scanned for one response, so that other watches are not starved."""
_SIZE: Final = 1_048_576
"""Bytes of keys and values at which a response, or a fragment, is complete."""
_CHANGES: Final = 5 * STEP
"""Changes at which a response is complete. A larger revision is encoded in steps."""
_codec: Final = Codec()


class WatchStream:
    """Sends one client the events of its watches.

    Events are read from the history of ``keyspace`` only when flow control allows sending, so a slow client costs no
    memory. If it falls behind the compaction revision, its watch is cancelled. ``watches`` is the node's registry.
    ``denial`` returns why the client may not watch a range of keys, or None.
    """

    def __init__(
        self,
        stream: ServerStream[WatchRequest, WatchResponse],
        keyspace: Keyspace,
        watches: Watches,
        members: MemberList,
        route: KeyspaceRoute,
        progress_interval: float,
        denial: Callable[[bytes, bytes], str | None],
    ) -> None:
        self._denial = denial
        self._stream = stream
        self._keyspace = keyspace
        self._watches = watches
        self._members = members
        self._route = route
        self._interval = progress_interval
        self._open: dict[int, Watch] = {}
        self._answers: deque[Callable[[], WatchResponse]] = deque()
        self._behind: deque[Watch] = deque()
        self._changed = Signal()
        self._answered = Signal()
        self._number = 0  # the next automatic watch ID
        self._progress_due: dict[Watch, float] = {}  # of those with ``progress_notify``, the earliest first

    async def run(self, *guards: Callable[[], Awaitable[None]]) -> None:
        """Serve until the client ends the call, or one of ``guards`` raises.

        Raises :class:`GRPCError` when the server drains.
        """
        self._stream.on_drain(self._changed.set)
        tasks: list[Callable[[], Awaitable[None]]] = [self._receive, self._send_responses, *guards]
        try:
            await gather(operator.call, [(task,) for task in tasks])
        except _Ended:
            pass
        finally:
            for watch in self._open.values():
                self._watches.remove(watch)

    # --- requests --------------------------------------------------------------------------------

    async def _receive(self) -> None:
        async for request in self._stream:
            answer = self._answer_to(request)
            if answer is None:
                continue
            self._answers.append(answer)
            self._changed.set()
            while self._answers:  # backpressure: read no more requests until the responses are sent
                await self._answered.wait()
        raise _Ended

    def _answer_to(self, request: WatchRequest) -> Callable[[], WatchResponse] | None:
        if request.create_request is not None:
            return partial(_same, self._create(request.create_request))
        if request.cancel_request is not None:
            watch = self._open.get(request.cancel_request.watch_id)
            if watch is None:
                return None
            self._close(watch)
            return partial(_same, WatchResponse(header=self._header(), watch_id=watch.number, canceled=True))
        return None if request.progress_request is None else self._progress

    def _create(self, request: WatchCreateRequest) -> WatchResponse:
        header, revision = self._header(), self._keyspace.revision
        objection = self._objection(request)
        if objection is not None:
            return WatchResponse(header=header, watch_id=_ALL, created=True, canceled=True, cancel_reason=objection)
        number = request.watch_id
        if not number:
            while self._number in self._open:
                self._number += 1
            number, self._number = self._number, self._number + 1
        watch = Watch(number, request, request.start_revision or revision + 1, self._wake)
        self._open[number] = watch
        self._watches.add(watch)
        self._schedule_progress(watch)
        if watch.next <= revision:
            watch.look_from(watch.next)
        return WatchResponse(header=header, watch_id=number, created=True)

    def _objection(self, request: WatchCreateRequest) -> str | None:
        if request.start_revision < 0:
            return COMPACTED[1]
        if request.watch_id and request.watch_id in self._open:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        if request.range_end not in (b"", b"\0") and request.range_end <= request.key:
            return "mvcc: watcher range is empty"
        return self._denial(request.key, request.range_end)

    def _close(self, watch: Watch) -> None:
        del self._open[watch.number]
        self._watches.remove(watch)
        self._progress_due.pop(watch, None)

    def _schedule_progress(self, watch: Watch) -> None:
        if watch.request.progress_notify and self._open.get(watch.number) is watch:
            self._progress_due.pop(watch, None)
            self._progress_due[watch] = anyio.current_time() + self._interval

    def _wake(self, watch: Watch) -> None:
        self._behind.append(watch)
        self._changed.set()

    # --- events ----------------------------------------------------------------------------------

    async def _send_responses(self) -> None:
        self._stream.batch_writes = True
        while True:
            # A progress notification must not name a revision whose watches are still being woken.
            await self._route.wait_consistent(math.inf)
            if self._stream.draining:
                raise GRPCError(*STOPPED)
            quiet, due = next(iter(self._progress_due.items()), (None, math.inf))
            if self._answers:
                await self._stream.send_message(self._answers[0]())
                self._answers.popleft()
                self._answered.set()
            elif quiet is not None and due <= anyio.current_time():
                await self._notify_progress(quiet)
            elif self._behind:
                await self._catch_up(self._behind.popleft())
            else:
                with anyio.move_on_at(due):
                    await self._changed.wait()

    async def _notify_progress(self, watch: Watch) -> None:
        """Send the revision up to which a watch has had all its events."""
        self._schedule_progress(watch)
        header = self._members.header(watch.next - 1) if watch.behind else self._header()
        await self._stream.send_message(WatchResponse(header=header, watch_id=watch.number))

    async def _catch_up(self, watch: Watch) -> None:
        """Send a watch one batch of events, and requeue it if it is still behind."""
        if self._open.get(watch.number) is not watch:
            return
        versions = self._keyspace.versions
        if watch.next < versions.compacted:
            self._close(watch)
            gone = WatchResponse(header=self._header(), watch_id=watch.number, canceled=True)
            gone.compact_revision = versions.compacted
            await self._stream.send_message(gone)
            return
        changes = watch.changes(versions, watch.next)
        if len(changes) > _CHANGES:
            following = watch.next + 1
            await self._send_large(watch, changes)
        else:
            events, following = self._read(watch)
            for answer in self._answers_with(watch, events, following - 1):
                await self._send_events(watch, answer)
            await anyio.lowlevel.checkpoint()
        watch.next = following
        if following <= self._keyspace.revision:
            self._behind.append(watch)
        else:
            watch.behind = False

    async def _send_events(self, watch: Watch, answer: WatchResponse) -> None:
        await self._stream.send_message(answer)
        self._schedule_progress(watch)

    async def _send_large(self, watch: Watch, changes: Sequence[KeyValue]) -> None:
        """Send the events of one large revision, yielding to the event loop while they are built and encoded."""
        versions, header = self._keyspace.versions, self._members.header(watch.next)
        encoded = bytearray()

        async def send(*, fragment: bool) -> None:
            answer = WatchResponse(header=header, watch_id=watch.number, fragment=fragment)
            # Concatenated protobuf messages are one message, and unknown fields are written as they are.
            answer._unknown_fields = bytes(encoded)  # noqa: SLF001
            encoded.clear()
            await self._send_events(watch, answer)

        for start in range(0, len(changes), STEP):
            events = list(watch.events(versions, changes[start : start + STEP]))
            for part, _ in _parts(events, whole=False):
                data = _codec.encode(WatchResponse(events=part), WatchResponse)
                if watch.request.fragment and encoded and len(encoded) + len(data) > _SIZE:
                    await send(fragment=True)
                encoded += data
            await anyio.lowlevel.checkpoint()
        if encoded:
            await send(fragment=False)

    def _read(self, watch: Watch) -> tuple[list[Event], int]:
        """Return the next batch of events, and the first revision not yet scanned."""
        versions = self._keyspace.versions
        events: list[Event] = []
        size = count = 0
        revision = watch.next
        last = min(versions.revision, revision + _REVISIONS - 1)
        while revision <= last and size < _SIZE:
            changes = watch.changes(versions, revision)
            count += len(changes)
            if count > _CHANGES:
                break
            for event in watch.events(versions, changes):
                events.append(event)
                size += _size(event)
            revision += 1
        return events, revision

    def _answers_with(self, watch: Watch, events: list[Event], revision: int) -> Iterator[WatchResponse]:
        for part, is_last in _parts(events, whole=not watch.request.fragment):
            header = self._members.header(revision)
            yield WatchResponse(header=header, watch_id=watch.number, events=part, fragment=not is_last)

    def _header(self) -> ResponseHeader:
        return self._members.header(self._keyspace.revision)

    def _progress(self) -> WatchResponse:
        """Return a progress response with the revision up to which all watches have been sent their events."""
        revision = min((watch.next - 1 for watch in self._behind), default=self._keyspace.revision)
        return WatchResponse(header=self._members.header(revision), watch_id=_ALL)

    def __repr__(self) -> str:
        return f"<WatchStream, {len(self._open)} watches, {len(self._behind)} behind>"


class _Ended(Exception):
    """The client has ended the call."""


def _same(answer: WatchResponse) -> WatchResponse:
    return answer


def _size(event: Event) -> int:
    return sum(len(pair.key) + len(pair.value) for pair in (event.kv, event.prev_kv) if pair is not None)


def _parts(events: list[Event], *, whole: bool) -> Iterator[tuple[list[Event], bool]]:
    """Yield the events of a response, whole or in fragments, each with whether it is the last."""
    part: list[Event] = []
    size = 0
    for event in events:
        size += _size(event)
        if part and size > _SIZE and not whole:
            yield part, False
            part, size = [], _size(event)
        part.append(event)
    if part:
        yield part, True
