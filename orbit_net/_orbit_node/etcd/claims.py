"""Tracks the actor keys that this node has claimed, and ends a claim whose key a third party deletes or replaces.

Any node may activate an actor that has no key, so the old activation would serve stale reads. There are three cases:

- The watch reports a change that is newer than the claimed key. An older one is the late event of an earlier release.
- The watch reports the change while the claim's read is in flight. That claim is not granted.
- The watch was broken, and its events are not replayed. All claimed keys are then read again, in the background.
"""

from __future__ import annotations

import logging
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._orbit_node.etcd.keys import pairs_of, read_claims
from orbit_net._rpc.call_variables import outside_call
from orbit_net._transports.common.directory.incarnation import HeldKey
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.etcd.keys import Keys
    from orbit_net._orbit_node.etcd.session import DirectorySession
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.directory")

_CHECK_BATCH: Final = 64
"""Keys that one transaction reads again. By default, etcd allows 128 operations."""
_CHECK_RETRY: Final = 1.0
"""Seconds until a failed read is repeated. The client has already retried it on every endpoint."""


@dataclass(slots=True)
class _Attempts:
    """The running attempts to claim one actor, and what the watch has reported since the first one started."""

    count: int = 0
    changed_at: int = 0
    has_missed_events: bool = False


class Claims:
    """This node's claims under its current lease."""

    def __init__(self, session: DirectorySession, keys: Keys, tasks: TaskOwner) -> None:
        self.held: dict[AddressableReference, HeldKey] = {}
        """The keys of the actors that may be running here. One leaves when its release starts."""
        self.attempts: dict[AddressableReference, _Attempts] = {}
        self._session = session
        self._keys = keys
        self._tasks = tasks
        self._unchecked: dict[AddressableReference, None] = {}  # an ordered set
        self._is_checking = False
        self._losses = LogRateLimiter(OUTAGE)

    @contextmanager
    def attempt(self, reference: AddressableReference) -> Iterator[None]:
        """Enclose the read of an actor's key and the call of :meth:`hold`."""
        attempts = self.attempts.setdefault(reference, _Attempts())
        attempts.count += 1
        try:
            yield
        finally:
            attempts.count -= 1
            if not attempts.count:
                del self.attempts[reference]

    def hold(self, reference: AddressableReference, revision: int, lease: int) -> HeldKey | None:
        """Claim the key that was written at ``revision``. Returns None if it is known to have changed since."""
        attempts = self.attempts[reference]
        if attempts.changed_at > revision:
            return None
        if reference in self.held and self.held[reference].revision != revision:
            self._lose(reference)
        key = self.held.setdefault(reference, HeldKey(revision, lease))
        if attempts.has_missed_events:
            self._check_soon([reference])
        return key

    def note_change(self, reference: AddressableReference, revision: int, lease: int) -> None:
        """Record that an actor's key was written under ``lease``, or deleted (0), at ``revision``."""
        if reference in self.attempts:
            self.attempts[reference].changed_at = revision
        key = self.held.get(reference)
        if key is not None and key.revision < revision and key.lease != lease:
            self._lose(reference)

    def note_missed_events(self, revision: int) -> None:
        """Start checking every claim, because the watch has skipped to ``revision``."""
        self._session.advance(revision)
        for attempts in self.attempts.values():
            attempts.has_missed_events = True
        self._check_soon(self.held)

    def _check_soon(self, references: Iterable[AddressableReference]) -> None:
        self._unchecked.update(dict.fromkeys(references))
        if self._unchecked and not self._is_checking and self._tasks.running:
            self._is_checking = True
            with outside_call():
                self._tasks.start_soon(self._check_all)

    async def _check_all(self) -> None:
        """Check one batch at a time, so that many actors do not flood a directory that has just recovered."""
        while self._unchecked:
            references = list(self._unchecked)
            self._unchecked.clear()
            for start in range(0, len(references), _CHECK_BATCH):
                batch = references[start : start + _CHECK_BATCH]
                try:
                    await self._check(batch)
                except OrbitError as error:
                    _log.debug("failed to check the directory keys of this node's actors, retrying: %s", error)
                    self._check_soon(batch)
                    await anyio.sleep(_CHECK_RETRY)
        self._is_checking = False

    async def _check(self, references: list[AddressableReference]) -> None:
        claimed = {self._keys.actor(one): (one, self.held[one]) for one in references if one in self.held}
        if not claimed:
            return
        found = pairs_of(await self._session.transact(read_claims(list(claimed), self._keys.fence)))
        for actor, (reference, key) in claimed.items():
            is_unchanged = actor in found and found[actor].mod_revision == key.revision
            if not is_unchanged and self.held.get(reference) is key:
                self._lose(reference)

    def _lose(self, reference: AddressableReference) -> None:
        key = self.held.pop(reference)
        key.is_lost = True
        if key.on_lost is not None:
            text = "the directory key of actor %s was deleted or replaced: ending its activation"
            _log.log(self._losses.level(anyio.current_time()), text, reference, extra={"actor": str(reference)})
            key.on_lost()
