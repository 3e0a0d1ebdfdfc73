"""Chooses, once for each call of ``transact()`` or ``snapshot()``, the committer that runs its attempts.

================== =============================== ===========================
committer          for                             cost
================== =============================== ===========================
:mod:`.one_entry`  replicated actors alone         a part of one Raft entry
:mod:`.one_phase`  the unlocked actors of one host one sync, or one request
:mod:`.two_phases` all others, and every function  two round trips, three syncs
================== =============================== ===========================
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

import anyio

from orbit_net._transports.common.idempotency import key_for
from orbit_net._transports.common.repetition import check_own_key, is_repeatable, repeated_write
from orbit_net._transports.transactions.coordinating.attempts import Attempts
from orbit_net._transports.transactions.coordinating.one_entry import OneEntry
from orbit_net._transports.transactions.coordinating.one_phase import OnePhase
from orbit_net._transports.transactions.coordinating.two_phases import TwoPhases
from orbit_net._transports.transactions.core.drafts import asks_for_states, check_drafts, described, reading_draft
from orbit_net._transports.transactions.core.read import READ
from orbit_net._transports.transactions.replicated.keys import digest_of
from orbit_net._transports.transactions.replicated.requests import Repeated, repeated_value, states_in
from orbit_net.errors import ConfigurationError, OrbitError, TransactionAborted

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

    from orbit_net._base.validation import Timeout
    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.transactions.attempt import Attempt
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.coordinating.one_phase import OwnHost
    from orbit_net._transports.transactions.coordinating.open_transaction import OpenTransaction
    from orbit_net._transports.transactions.core.drafts import Draft
    from orbit_net.model import AddressableReference

T = TypeVar("T")

_READ_GRACE: Final = 2.0
"""Seconds after a snapshot's time in which its last attempt can end by itself, and so name its cause."""


class Committers:
    """The three committers of ``engine``. ``host`` has the built-in participants of its node."""

    def __init__(self, engine: CoordinatorEngine, host: OwnHost | None) -> None:
        self._engine = engine
        self._two_phases = TwoPhases(engine)
        self._one_phase = OnePhase(engine, host, self._two_phases)
        self._one_entry = None if engine.group is None else OneEntry(engine, engine.group.actors)

    async def commit(
        self, drafts: Sequence[Draft], within: Timeout, vote_timeout: Timeout, name: str | None, ttl: Timeout
    ) -> Mapping[AddressableReference, str]:
        """Commit operations, and return what the actors have sent with their votes."""
        attempts, key = Attempts(self._engine, within, vote_timeout), None
        if name is not None:
            key = self._key(name, described(drafts), ttl)
        elif is_repeatable() and any(draft[1] != READ for draft in drafts):
            raise repeated_write("commit another transaction")
        types = self._engine.replicated_types
        replicated = len([draft for draft in drafts if draft[0].addressable_type in types])
        if self._one_entry is not None and 0 < replicated == len(drafts):
            if key is None and drafts[0][1] == READ and asks_for_states(drafts):
                check_drafts(drafts)
                return await attempts.repeat(self._one_entry.read, [draft[0] for draft in drafts], None)
            commit = self._one_entry.commit
        elif replicated or key is not None:
            commit = self._two_phases.commit_in_group
        elif vote_timeout is None and self._one_phase.may_apply(drafts):  # it cannot abort once it waits for the disk
            commit = self._one_phase.commit
        else:
            commit = self._two_phases.commit
        try:
            return await attempts.repeat(commit, drafts, key)
        except Repeated as repeated:
            return states_in(repeated.first_result(), drafts)

    async def snapshot(
        self, actors: Collection[AddressableReference], within: Timeout, *, is_replicated: bool
    ) -> Mapping[AddressableReference, str]:
        """Return the states of at least one actor. No outcome is at stake, so that ends soon after ``within``."""
        attempts = Attempts(self._engine, within, None)
        if is_replicated and self._one_entry is not None:
            return await attempts.repeat(self._one_entry.read, actors, None)
        with anyio.CancelScope(deadline=attempts.end + _READ_GRACE):
            return await self.commit(list(map(reading_draft, actors)), within, None, None, None)
        seconds = attempts.end - attempts.start
        reason = f"the snapshot timed out after {seconds:g} s: a host is silent, or an actor is locked"
        raise TransactionAborted(reason, retryable=True)

    async def run(
        self,
        function: Callable[[OpenTransaction], Awaitable[T]],
        request: object,
        within: Timeout,
        vote_timeout: Timeout,
        name: str | None,
        ttl: Timeout,
    ) -> T:
        """Run a program's function in a transaction until that commits, and return its last result."""
        attempts, key, digest = Attempts(self._engine, within, vote_timeout), None, ""
        if name is not None:
            key, digest = self._key(name, None, ttl), digest_of(request)
        torn: Sequence[AddressableReference] = ()

        async def once(function: Callable[[OpenTransaction], Awaitable[T]], attempt: Attempt) -> T:
            nonlocal torn
            if torn:  # otherwise a busy actor would keep the function's exception from its caller
                with suppress(OrbitError):
                    attempt.view = await self.snapshot(torn, attempt.wait_limit(attempt.timeout), is_replicated=False)
            try:
                return await self._two_phases.run(function, digest, attempt)
            finally:
                torn = attempt.torn

        try:
            return await attempts.repeat(once, function, key)
        except Repeated as repeated:
            result: T = repeated_value(repeated.first_result(), digest)
            return result

    def _key(self, name: str, request: object, ttl: Timeout) -> IdempotencyKey:
        if self._one_entry is None:
            raise ConfigurationError(
                f"an idempotency_key needs a Raft group to store it, and {self._engine.node_id} is a member of none. "
                "Use an EmbeddedNode with data=, and give it a participant without a host, or a state_machine"
            )
        key = key_for("transact", name, request, ttl)
        check_own_key(key.name)
        return key
