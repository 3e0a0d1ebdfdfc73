"""The leader's evaluation of system requests, which turns each into one entry. A request may have many parts.

The leader evaluates a request against its *overlay*: the applied state, and on top of it the entries that it has
appended since. So requests for one row need not wait for each other's commit. Three rules make that safe:

1. A leader evaluates nothing until it has applied all entries of earlier terms.
2. An entry is appended in the step that computes it, and the overlay ends with its term. A log that has the entry then
   has all entries on which it rests.
3. An outcome, also a failure, is reported only once the entries on which it rests have committed. Its own entry ensures
   that. One that changes nothing may be left *unlogged*, and :mod:`~orbit_net._transports.raft.forwarding.intake` then
   holds it back.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._base.strict_json import write_unicode_json
from orbit_net._transports.common.idempotency import REUSED, IdempotencyKey
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.group.clock import LAG_ROW
from orbit_net._transports.group.entries import ENABLE, LEADERS_ID, decode, digests_in, digests_line, encode
from orbit_net._transports.group.lock_queues import joining, leaving
from orbit_net._transports.group.receipts import Receipt, without_result
from orbit_net._transports.group.shared_entry import SharedEntry, can_repeat
from orbit_net._transports.group.tokens import TOKEN_ROW
from orbit_net._transports.raft.core.messages import Role, not_leader
from orbit_net.errors import ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._transports.common.replication import Read
    from orbit_net._transports.group.clock import KeyClock
    from orbit_net._transports.group.dispatch import Dispatcher
    from orbit_net._transports.group.state import SystemState
    from orbit_net._transports.group.support import MemberSupport
    from orbit_net._transports.raft.core.messages import Context
    from orbit_net._transports.raft.core.raft import RaftCore

_FULL: Final = (
    "the Raft group has {:,} idempotency keys, or 256 MB of their results, and accepts a new one only when one has "
    "expired, or has the default time and is ten minutes old: try again later, pass a shorter idempotency_ttl, or "
    "raise max_idempotency_keys"
)
_INVALID: Final = (ValueError, TypeError, LookupError)


class LeaderNotReady(ProposalDropped):
    """The leader has yet to apply the entries of earlier terms."""


class Appended(NamedTuple):
    """The place of a command in the leader's log.

    Attributes:
        log_index: That of its entry, or if that is ``unlogged``, of the last one in the log.
        taken: The number of its parts in the entry, if that has left others.
        unlogged: The entry, if it changes nothing and was not appended.
    """

    log_index: int
    taken: int = 0
    unlogged: bytes = b""


class _Plan(NamedTuple):
    """An entry, and what it adds to the overlay. ``taken`` is the number of its parts, if it has left others."""

    entry: bytes
    writes: Mapping[str, str | None] = {}
    receipts: Mapping[str, Receipt] = {}
    taken: int = 0


class _Request(NamedTuple):
    """A decoded request. ``key`` has the fields of its idempotency key, and ``digests`` those of each part."""

    identity: str
    kind: str
    key: list[Any] | None
    value: Any
    digests: list[str]


class Evaluator:
    """Appends the entries of system requests to the log of a leader whose replica is ``state``.

    ``requests`` evaluates those for the table.
    """

    def __init__(self, state: SystemState, clock: KeyClock, support: MemberSupport, requests: Dispatcher) -> None:
        self.state = state
        self._clock = clock
        self._support = support
        self._requests = requests
        self._term = 0
        self._appended: deque[tuple[int, _Plan]] = deque()
        self._rows: dict[str, str | None] = {}
        """The text of the last write of each row in the overlay."""
        self._row_indexes: dict[str, int] = {}
        """The index of that write."""
        self._receipts: dict[str, Receipt] = {}

    def append(
        self,
        core: RaftCore,
        applied: int,
        request: bytes,
        now: int,
        context: Context,
        is_late: Callable[[], bool],
        *,
        may_skip_log: bool = False,
    ) -> Appended:
        """Evaluate a request, and append its entry. Raises like :meth:`RaftCore.propose`.

        ``applied`` is the index of the replica, and ``now`` the wall clock in Unix milliseconds. Once it ``is_late``,
        no further part is evaluated.
        """
        if core.role is not Role.LEADER:
            raise not_leader(core.leader)
        if request == ENABLE:
            if not self.state.is_enabled and (objection := self._support.objection(core.log.membership.members)):
                raise ProposalDropped(objection)
            return Appended(core.propose(request, timestamp=now, context=context))
        if applied < core.tracker.start:
            raise LeaderNotReady("the Raft leader is still applying the entries of earlier terms; try again later")
        self._trim_overlay(core.term, applied)
        try:
            identity, kind, fields, value = decode(request)
            plan = self._plan(core, _Request(identity, kind, fields, value, digests_in(request)), now, is_late)
        except _INVALID as error:
            raise ProposalDropped(_cannot_evaluate(core, error)) from error
        if may_skip_log and not (plan.writes or plan.receipts) and self._may_skip_log(kind, value):
            return Appended(core.log.last_index, plan.taken, plan.entry)
        index = core.propose(plan.entry, timestamp=now, context=context)
        self._add_to_overlay(index, plan)
        return Appended(index, plan.taken)

    def _may_skip_log(self, kind: str, value: Any) -> bool:
        if kind == "many":
            return all(self._requests.may_skip_log(fields) for _, fields in value)
        return kind == "request" and self._requests.may_skip_log(value)

    # --- the overlay -----------------------------------------------------------------------------

    def _trim_overlay(self, term: int, applied: int) -> None:
        """Discard what is applied, and all of an earlier term."""
        if term != self._term:
            self._term = term
            self._appended.clear()
        if not self._appended or self._appended[-1][0] <= applied:
            self._appended = deque()
            self._rows = {}
            self._row_indexes = {}
            self._receipts = {}
        while self._appended and self._appended[0][0] <= applied:
            index, plan = self._appended.popleft()
            for row in plan.writes:
                if self._row_indexes[row] == index:
                    del self._rows[row], self._row_indexes[row]
            for name, receipt in plan.receipts.items():
                if self._receipts[name] is receipt:
                    del self._receipts[name]

    def _add_to_overlay(self, index: int, plan: _Plan) -> None:
        self._appended.append((index, plan))
        self._rows.update(plan.writes)
        self._row_indexes.update(dict.fromkeys(plan.writes, index))
        self._receipts.update(plan.receipts)

    def _read(self, row: str) -> str | None:
        return self._rows[row] if row in self._rows else self.state.table.get(row)

    # --- requests --------------------------------------------------------------------------------

    def _plan(self, core: RaftCore, request: _Request, wall: int, is_late: Callable[[], bool]) -> _Plan:
        identity, kind, fields, value, digests = request
        if not self.state.is_enabled:
            raise ValueError("the log has no entry that enables it")
        if kind == "many":
            return self._plan_many(core, identity, value, digests, wall, is_late)
        key, now = None, 0
        limit = core.config.max_bytes
        if fields is not None:
            key = _key_of(fields, digests, 0)
            now = self._key_time(core, wall)
            if (answer := self._answer_for_key(kind, key, now, {}, limit)) is not None:
                verdict, text, first_index = answer
                if verdict is Verdict.REPEATED:
                    return _Plan(encode(identity, "repeat", first_index, text))
                return _Plan(encode(identity, "refusal", verdict.value, text))
        index = core.log.last_index + 1
        if kind == "command" and key is not None:
            plan = self._plan_command(identity, key, value, index, now)
        elif kind == "token":
            plan = self._plan_token(identity, value, wall)
        elif kind == "queue":
            plan = _plan_own(identity, None, joining(self._read, *value))
        else:
            plan = self._plan_writes(identity, key, value, index, now)
        if len(plan.entry) > limit:
            return _Plan(encode(identity, "refusal", Verdict.TOO_LARGE.value, too_large(len(plan.entry), limit)))
        return plan

    def _key_time(self, core: RaftCore, wall: int) -> int:
        """Return the key time. If its lag has changed, append an entry that stores it."""
        row = self._read(LAG_ROW)
        now = self._clock.now(core.term, row)
        if (text := self._clock.outdated_row(now, row)) is not None:
            plan = _plan_own(LEADERS_ID, None, {LAG_ROW: text})
            self._add_to_overlay(core.propose(plan.entry, timestamp=wall), plan)
        return now

    def _answer_for_key(
        self, kind: str, key: IdempotencyKey, now: int, in_entry: Mapping[str, Receipt], limit: int
    ) -> tuple[Verdict, str, int] | None:
        """Return the verdict on a request that must not run, with the reason, or the first result and its index."""
        stored = self.state.receipts.find(key.name, now)
        receipt = stored or self._receipts.get(key.name) or in_entry.get(key.name)
        if receipt is None:
            if self.state.receipts.is_full(now, self.state.max_keys):
                return Verdict.KEYS_FULL, _FULL.format(self.state.max_keys), 0
            return None
        if stored is None and kind == "command":  # only the state machine will show whether the first one succeeds
            return None
        if not receipt.matches(key.fingerprint, key.digests):
            return Verdict.KEY_REUSED, REUSED, 0
        if not can_repeat(receipt.result, limit):  # a refusal would claim that the request has had no effect
            return Verdict.REPEATED, without_result(key.name, receipt.result), receipt.log_index
        return Verdict.REPEATED, receipt.result, receipt.log_index

    def _plan_many(
        self,
        core: RaftCore,
        identity: str,
        parts: list[list[Any]],
        digests: list[str],
        wall: int,
        is_late: Callable[[], bool],
    ) -> _Plan:
        """Evaluate parts in order, while there is room and time. The member sends the rest again."""
        now = 0
        if any(fields is not None for fields, _ in parts):
            now = self._key_time(core, wall)
        limit = core.config.max_bytes
        shared = SharedEntry(core.log.last_index + 1, limit, now, self._read)
        read = shared.read
        for part, (fields, value) in enumerate(parts):
            try:
                if fields is None:
                    is_added = shared.add(self._requests.evaluate(value, read), None)
                else:
                    is_added = self._add_keyed(shared, _key_of(fields, digests, part), value, read)
            except _INVALID as error:
                is_added = shared.answer(None, _cannot_evaluate(core, error))
            if not (is_added and shared.has_room) or is_late():
                break
        entry = shared.encode(identity)
        if len(entry) > limit:
            shared = SharedEntry(0, limit, now, self._read)
            shared.answer(Verdict.TOO_LARGE, too_large(len(entry), limit))
            entry = shared.encode(identity)
        taken = len(shared.outcomes)
        return _Plan(entry, shared.writes, shared.receipts, taken if taken < len(parts) else 0)

    def _add_keyed(self, shared: SharedEntry, key: IdempotencyKey, value: Any, read: Read) -> bool:
        answer = self._answer_for_key("request", key, shared.now, shared.receipts, shared.limit)
        if answer is not None:
            return shared.answer(*answer)
        return shared.add(self._requests.evaluate(value, read), key)

    def _plan_command(self, identity: str, key: IdempotencyKey, command: str, index: int, now: int) -> _Plan:
        entry = encode(identity, "command", _stamp(key, now), key.name in self._receipts, command)
        return _Plan(entry, {}, {key.name: Receipt(key.fingerprint, now + key.ttl, index, "")})

    def _plan_token(self, identity: str, dequeued: list[Any] | None, now: int) -> _Plan:
        """Count on from the last token, but at least from the time in microseconds.

        The count protects against a clock that is behind. The clock protects against a count that has gone back, as
        after lost disks or a restore. Tokens stay close to the clock, since no group commits a million a second.
        """
        token = max(int(self._read(TOKEN_ROW) or 0) + 1, now * 1_000)
        queue = {} if dequeued is None else leaving(self._read, *dequeued)
        return _plan_own(identity, token, {TOKEN_ROW: str(token), **queue})

    def _plan_writes(self, identity: str, key: IdempotencyKey | None, value: Any, index: int, now: int) -> _Plan:
        read = self._read  # a new object for each entry
        evaluation = self._requests.evaluate(value, read)
        if key is None or not evaluation.is_success:
            return _Plan(encode(identity, "writes", *evaluation, None), evaluation.writes)
        line = digests_line(key)
        receipt = Receipt(key.fingerprint, now + key.ttl, index, write_unicode_json(evaluation.result) + line)
        entry = encode(identity, "writes", *evaluation, _stamp(key, now)) + line.encode()
        return _Plan(entry, evaluation.writes, {key.name: receipt})


def _key_of(fields: list[Any], digests: list[str], part: int) -> IdempotencyKey:
    """Return the key of the part with this number, in a request that has these further ``digests``."""
    name, fingerprint, ttl = fields
    return IdempotencyKey(name, fingerprint, ttl, digests[part] if digests else "")


def _plan_own(identity: str, result: Any, writes: Mapping[str, str | None]) -> _Plan:
    """Return the plan for writes to the group's own rows."""
    return _Plan(encode(identity, "writes", True, result, writes, None), writes)


def _cannot_evaluate(core: RaftCore, error: Exception) -> str:
    return f"the Raft leader {core.id} cannot evaluate the request: {error}"


def too_large(size: int, limit: int) -> str:
    """Return the reason for the refusal of a request or an entry of ``size`` bytes."""
    return f"its log entry needs {size:,} bytes, and the limit is {limit:,}"


def _stamp(key: IdempotencyKey, now: int) -> tuple[str, str, int, float]:
    return key.name, key.fingerprint, now, now + key.ttl
