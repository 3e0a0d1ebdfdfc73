"""A :class:`PostgresParticipant` on a running node: its threads, its votes and its events.

Repeated messages, and limits:

- If an Abort arrives during a Prepare, the node rolls back at once, and again after the Prepare.
- A Prepare that arrives after its Abort gets a NO. In a manual transaction it may be a retry, so it is prepared, and
  queried after its ``timeout``.
- A duplicate Prepare gets a YES, with the first result if it is still prepared. If this process does not have that
  result, it gets a retryable NO.
- If ``apply`` catches a failure to read a value with pg8000, the vote is NO.
- If the database allows fewer connections than the participant may use, one is kept for decisions. An order that gets
  none is retried.
- An actor's advisory lock is held until the decision.
- The Prepares for one actor take turns in the order of their arrival. At most half of the ``connections`` wait for
  actors, so a transaction that has locked one actor can get a connection for its next actor.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import anyio

from orbit_net._base.aio.thread_pool import Job, ThreadPool
from orbit_net._base.aio.threads import run_cleanup
from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.postgres.errors import CONSTRAINT, constraint_of, sqlstate
from orbit_net._transports.transactions.core.messages import StateKind, TransactionState, TransactionVote, VoteKind
from orbit_net._transports.transactions.core.read import is_read
from orbit_net._transports.transactions.core.refusals import as_refusal, outage_vote
from orbit_net._transports.transactions.postgres import decisions
from orbit_net._transports.transactions.postgres.actor_waits import ActorWaits
from orbit_net._transports.transactions.postgres.connections import Connections
from orbit_net._transports.transactions.postgres.format import actor_lock, common_prefix, prepared_name
from orbit_net._transports.transactions.postgres.guard import Misuse
from orbit_net._transports.transactions.postgres.preparation import CONFLICTS, Preparation, conflict
from orbit_net._transports.transactions.postgres.session import Crowded, Outage
from orbit_net._transports.transactions.transaction_id import TransactionId, reference_of
from orbit_net.errors import ConfigurationError, DecodeError, InvocationFailed, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.postgres.participant import Settings
    from orbit_net._transports.transactions.postgres.session import Connection
    from orbit_net.model import AddressableReference, NodeId

Result = TypeVar("Result")

_DECIDING: Final = 4
"""Connections for decisions and queries. These never wait for a row, so few suffice."""
_SLOW: Final = 0.25
"""Seconds between checks whether a Prepare waits for its own transaction. Few waits for others last so long."""
_YOUNG: Final = 1.0
"""Seconds for which a scan leaves a prepared transaction to the process that has prepared it."""
_CLOSE_TIMEOUT: Final = 1.0
"""Seconds for which closing waits for the threads: enough for a statement, but not for a hung ``apply``."""

_LIMIT_REMEDY: Final = (
    ". Participants keep their idle connections: raise the limit, or lower connections= on all nodes that share it"
)

_log = logging.getLogger("orbit_net.transactions")


class _Vote(NamedTuple):
    """A prepared transaction that this process knows of."""

    identity: TransactionId
    actor: AddressableReference
    result: str | None = None


class Database:
    """The database of the actor ``types`` of one node."""

    def __init__(self, node_id: NodeId, settings: Settings) -> None:
        self.types: list[str] = []
        self._node_id = node_id
        self._settings = settings
        self._connections = Connections(settings)
        # A prepare may wait for a lock that only a decision releases, so the two share no thread and no connection.
        self._preparing = ThreadPool("orbit_net apply", settings.connections)
        self._deciding = ThreadPool("orbit_net decisions", _DECIDING)
        self._waits = ActorWaits(settings.connections, settings.lock_timeout)
        self._attempts = 0
        self._probing = ThreadPool("orbit_net failover", 1)
        self._probe: Job[None] | None = None
        self._votes: dict[str, _Vote] = {}
        self._listed: list[str] | None = None
        self._ended_in_scan: set[str] | None = None
        self._logged = KeyedLogRateLimiter()

    async def check(self) -> None:
        """Connect once. Raises :class:`ConfigurationError` if the database responds, but cannot be used."""
        try:
            await self._deciding.run(self._connections.check)
        except Outage as outage:
            if outage.is_permanent:
                raise ConfigurationError(f"cannot connect to the database of {self}: {outage.cause}") from None
        except ConfigurationError as error:
            raise ConfigurationError(f"cannot use the database of {self}: {error}") from None

    async def aclose(self) -> None:
        """Stop the threads, and close the connections."""

        def close() -> None:
            self._connections.close()
            deadline = monotonic() + _CLOSE_TIMEOUT
            self._preparing.join(deadline)
            self._deciding.join(deadline)

        self._preparing.close()
        self._deciding.close()
        self._probing.close()
        await run_cleanup(close)

    # --- requests --------------------------------------------------------------------------------

    async def prepare(
        self,
        identity: TransactionId,
        actor: AddressableReference,
        operations: Sequence[TransactionOperation],
        timeout: float,
    ) -> TransactionVote:
        """Prepare an actor's operations, and return its vote. An unexpected exception of ``apply`` propagates."""
        if not operations:
            return TransactionVote.no(f"the transaction has no operation for {actor}")
        if any(map(is_read, operations)):
            return TransactionVote.no(f"{actor} has no state to read: return the value from apply() instead")
        preparation = Preparation(prepared_name(identity, actor), actor_lock(actor), operations, timeout)
        known = self._votes.get(preparation.name)
        if known is not None:
            preparation.is_known, preparation.known_result = True, known.result
        vote: TransactionVote | None
        try:
            vote = await self._waits.run(preparation, partial(self._attempt, preparation, actor))
        except Exception as error:
            vote = self._vote_after(error, preparation, actor)
            if vote is None:
                raise
        finally:
            preparation.withdraw()
        if vote.kind is VoteKind.YES:
            self._votes[preparation.name] = _Vote(identity, actor, vote.state)
        if known is None and observed.transactions is not None:
            self._emit("vote", _Vote(identity, actor), vote.kind.name.lower())
        return vote

    async def _attempt(self, preparation: Preparation, actor: AddressableReference) -> TransactionVote | None:
        """Run a Prepare in a thread. Return None if its actor is in use."""
        if self._preparing.is_closed:
            raise Outage("the node has closed")
        if self._settings.connections == 1 and not self._is_alone(preparation):
            preparation.wait = 0
        step = partial(preparation.run, self._settings, self._waits.waiters)
        job = self._preparing.submit(partial(self._connections.run, step, is_for_apply=True))
        self._attempts += 1
        try:
            while True:
                with anyio.move_on_after(min(_SLOW, self._settings.lock_timeout / 2)):
                    await job.wait()
                if job.is_done:
                    return job.result()
                blocker = await self._own_blocker(preparation) if preparation.has_lock else None
                if blocker is not None and preparation.withdraw():
                    raise Misuse(
                        f"{actor} and {blocker} lock the same row, so one would wait for the other's commit: give "
                        "both operations the same actor key and type. If one only refers to the row by a foreign key, "
                        "lock it with FOR NO KEY UPDATE in the other"
                    )
        finally:
            job.is_abandoned = True
            self._attempts -= 1

    def _is_alone(self, preparation: Preparation) -> bool:
        """Return whether no other transaction is known to need a thread."""
        own = common_prefix(preparation.name)
        return not self._attempts and all(name.startswith(own) for name in self._votes)

    async def _own_blocker(self, preparation: Preparation) -> AddressableReference | None:
        """Return the other actor of the same transaction that a Prepare waits for, if any."""
        with suppress(InvocationFailed), anyio.move_on_after(_SLOW):
            name = await self._run(partial(decisions.own_blocker, name=preparation.name, lock=preparation.lock))
            return None if name is None else TransactionId.from_name(name)[1]
        return None

    def _vote_after(
        self, error: Exception, preparation: Preparation, actor: AddressableReference
    ) -> TransactionVote | None:
        """Return the vote for a failed preparation, or None if the error is an unexpected one."""
        if isinstance(error, Outage):
            self._log_outage(error)
            if preparation.may_be_prepared:  # so the coordinator must ask again, or send Abort
                return TransactionVote(VoteKind.UNCERTAIN, str(error), retryable=True)
            return outage_vote(str(error))
        if isinstance(error, TransactionRefused):
            return as_refusal(TransactionVote.no(str(error) or "refused", retryable=error.retryable))
        if isinstance(error, Misuse):
            level = self._logged.level("apply", anyio.current_time(), logging.ERROR)
            _log.log(level, "participant %s votes no: %s", actor, error)
            return TransactionVote.no(str(error))
        code = sqlstate(error)
        if code in CONFLICTS:
            return conflict(code)
        if code.startswith(CONSTRAINT):
            cause = f"{constraint_of(error)}, SQLSTATE {code}".removeprefix(", ")
            return TransactionVote.no(f"a constraint forbids the change ({cause})")
        return None

    async def finish(self, identity: TransactionId, actor: AddressableReference, *, commit: bool) -> None:
        """Commit or roll back an actor's part. Raises :class:`TransactionRefused` if it has the other outcome."""
        name = prepared_name(identity, actor)
        try:
            has_committed = await self._run(partial(decisions.finish, name=name, commit=commit))
        except decisions.ForeignRole as error:
            level = self._logged.level("role", anyio.current_time(), logging.ERROR)
            _log.log(level, "participant %s cannot finish %s: %s", actor, identity, error.remedy)
            raise
        if self._waits.queues:
            if has_committed:
                self._waits.extend(actor_lock(actor))
            self._waits.wake(actor_lock(actor))
        self._end(name, "commit" if commit else "abort", "done" if has_committed == commit else "refused")
        if has_committed != commit:
            found = "has committed" if has_committed else "is neither prepared nor committed"
            raise TransactionRefused(f"{identity} {found} in the database of {actor}")

    async def state(self, identity: TransactionId, actor: AddressableReference | None) -> TransactionState | None:
        """Return PREPARED, COMMITTED or None for one actor. Without one, any committed actor counts first."""
        if actor is None:
            step = partial(decisions.state_of_any, name=prepared_name(identity, reference_of(self.types[0], "")))
        else:
            step = partial(decisions.state, name=prepared_name(identity, actor))
        kind = await self._run(step)
        return None if kind is None else TransactionState(kind)

    async def _run(self, step: Callable[[Connection], Result]) -> Result:
        """Run a step that waits for no row. Raises :class:`InvocationFailed` if the database cannot be used."""
        if self._deciding.is_closed:
            raise Outage("the node has closed")
        try:
            return await self._deciding.run(partial(self._connections.run, step))
        except ConfigurationError as error:
            self._log_outage(Outage(str(error)))
            raise Outage(str(error)) from None
        except Outage as outage:
            self._log_outage(outage)
            raise

    def _log_outage(self, outage: Outage) -> None:
        if not self._deciding.is_closed:
            is_crowded = isinstance(outage, Crowded)
            level = self._logged.level("crowded" if is_crowded else "outage", anyio.current_time())
            remedy = _LIMIT_REMEDY if is_crowded else ""
            _log.log(level, "the database of %s is unavailable; retrying: %s%s", self, outage.cause, remedy)

    # --- recovery --------------------------------------------------------------------------------

    @property
    def prepared(self) -> list[str]:
        """The names from the last successful scan. Without them, an outage would make them count as finished."""
        return self._listed or []

    def actors_of(self, identity: TransactionId) -> list[AddressableReference]:
        """Return the actors that are known to have prepared a transaction."""
        return [vote.actor for vote in self._votes.values() if vote.identity == identity]

    async def scan(self) -> None:
        """Update :attr:`prepared` and the votes. Raises :class:`InvocationFailed` in an outage."""
        earlier = list(self._votes)
        ended = self._ended_in_scan = set()
        try:
            ages = await self._run(decisions.list_prepared)
        finally:
            self._ended_in_scan = None
        is_first, self._listed = self._listed is None, []
        for name, age in ages.items():
            vote = self._vote_in(name) if is_first or age >= _YOUNG else None
            if vote is None or name in ended:
                continue
            self._listed.append(name)
            if self._votes.setdefault(name, vote) is vote:
                self._emit("recover", vote, "")
        for name in earlier:
            if name not in ages and name in self._votes:  # an operator or another process has finished it
                found = await self._run(partial(decisions.state, name=name))
                if found is not StateKind.PREPARED:
                    self._end(name, "abort" if found is None else "commit", "done")

    def on_silence(self) -> None:
        """Start a search for a new primary, if the connection string has several hosts. Does not wait."""
        is_searching = self._probe is not None and not self._probe.is_done
        if self._settings.follow_failover is not None and not is_searching and not self._probing.is_closed:
            self._probe = self._probing.submit(self._settings.follow_failover)  # all other threads may be stuck

    def _vote_in(self, name: str) -> _Vote | None:
        """Return the vote that a name stands for, unless it is of another program or another actor type."""
        try:
            identity, actor = TransactionId.from_name(name)
        except DecodeError:
            return None
        return _Vote(identity, actor) if actor.addressable_type in self.types else None

    def _end(self, name: str, phase: str, outcome: str) -> None:
        if self._ended_in_scan is not None:
            self._ended_in_scan.add(name)
        vote = self._votes.pop(name, None)
        if vote is not None:
            self._emit(phase, vote, outcome)

    def _emit(self, phase: str, vote: _Vote, outcome: str) -> None:
        if observed.transactions is not None:
            from orbit_net._transports.transactions.phase_stats import emit_phase  # noqa: PLC0415 - loaded only when observed

            emit_phase("participant", phase, vote.identity, self._node_id, (vote.actor,), outcome)

    def __str__(self) -> str:
        return ", ".join(self.types)


class DatabaseActor:
    """One actor of a :class:`Database`, with the :class:`TransactionParticipant` interface."""

    __slots__ = ("_actor", "_database")

    def __init__(self, database: Database, actor: AddressableReference) -> None:
        self._database = database
        self._actor = actor

    async def prepare(
        self, transaction_id: TransactionId, operations: Sequence[TransactionOperation], timeout: float
    ) -> TransactionVote:
        """Apply the operations, and prepare the database's transaction."""
        return await self._database.prepare(transaction_id, self._actor, operations, timeout)

    async def commit(self, transaction_id: TransactionId) -> None:
        """Commit the prepared transaction, unless that has been done."""
        await self._database.finish(transaction_id, self._actor, commit=True)

    async def abort(self, transaction_id: TransactionId, reason: str) -> None:
        """Roll back the prepared transaction, if there is one."""
        await self._database.finish(transaction_id, self._actor, commit=False)

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState | None:
        """Return PREPARED, COMMITTED or None."""
        return await self._database.state(transaction_id, self._actor)
