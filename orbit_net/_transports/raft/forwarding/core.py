"""The decisions of a member that forwards proposals and reads to the Raft leader, without I/O or a clock.

A command moves through three states:

    queued ──request──▶ sent ──response with its index──▶ appended ──applied here──▶ result
       ▲ ◀──rejected, or────┘ ◀────a later term is applied────┘
            not in its term's log

These rules make it take effect at most once:

1. A request names a term, and only that term's leader appends it. So once this node has applied an entry of a later
   term, it has seen every entry that the request will ever commit. A command that was not among them is queued again.
   That needs no response, so it also works if the leader is dead or frozen.
2. One request with commands is in flight at a time, and the others form the next batch. The leader remembers its last
   response, so a retransmission appends nothing, and an abandoned request cannot overtake a later one.
3. An entry may be applied before the response names its index. So the results of entries that equal a sent command are
   kept until then. Without a response the outcome is unknown, because another caller may have proposed an equal one.
4. Commands are sent only after a handshake. If that fails, they certainly have no effect.

Commands keep their order. One that is sent again goes before those that are queued, and none is sent while one of an
earlier term may yet have to be.

Reads are batched too, independently of commands. A read never joins a request that was already sent, because the leader
may have chosen that request's index before the read began.

The leader replaces a system request with an entry that has the request's ID. That ID stands for the command in rule 3,
and no other caller has it. So only a timeout or a snapshot leaves the outcome of such a request unknown.

Consecutive *parts* of a batch become one system request, and so share an entry, as far as the leader's last response
allows. The leader may take only the first ones. The rest is queued again, like rejected commands.

A request that changes nothing may get no entry. Its response then has the outcome, which the leader has confirmed. Like
a read, it ends once this node has applied the entries that it has seen.

A leader sends its requests to itself, so a change of role needs no further rule.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._transports.group.entries import ENVELOPE, MARK, identity_of
from orbit_net._transports.group.state import unlogged_outcome
from orbit_net._transports.raft.applying.unknown_outcome import after_sending
from orbit_net._transports.raft.core.messages import not_leader
from orbit_net._transports.raft.forwarding.messages import ForwardRequest
from orbit_net._transports.raft.forwarding.shared_call import SharedCall, joined, unjoined
from orbit_net.errors import NotLeader, OutcomeUnknown, ProposalDropped, RaftError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._transports.common.feature_settings import RaftConfig
    from orbit_net._transports.raft.applying.waiters import PendingRequest
    from orbit_net._transports.raft.core.messages import Entry
    from orbit_net._transports.raft.core.raft import RaftCore
    from orbit_net._transports.raft.forwarding.messages import ForwardResponse

_MAX_QUEUED: Final = 4_096
"""Maximum calls that wait to be sent, as in the driver's queue. Further ones are rejected."""
_TOO_MANY: Final = f"too many pending Raft requests ({_MAX_QUEUED}); try again later"
_MAX_RESULTS: Final = 10_000
"""Maximum results that are kept for a late response: about a second of equal commands at the highest rate."""
_MAX_BACKOFF: Final = 8
"""Most election timeouts between retransmissions. The delay doubles, so that copies do not fill a slow link."""


class ResentTooOften(ProposalDropped):
    """A request has had no effect, and may be the reason for which its leaders were replaced."""


@dataclass(slots=True)
class _Batch:
    """A request without a response. ``calls`` has the position in it of each call that still waits."""

    request: ForwardRequest
    calls: dict[PendingRequest, int]
    due: float = -inf
    backoff: int = 1
    after: int = 0
    """An index that precedes all entries of this request."""
    identities: frozenset[bytes] = frozenset()
    results: dict[int, tuple[bytes, Any, Exception | None]] = field(default_factory=dict)
    """The identity, result and error of the applied entries that may be this request's, by index."""
    has_gap: bool = False
    """Whether ``results`` may lack such an entry."""


class _Confirmed(NamedTuple):
    """The ``result`` of a read, which its caller gets once ``log_index`` is applied."""

    log_index: int
    result: Any


class ForwardingCore:
    """Tracks the proposals and reads of one node, and completes their waiters. It only reads ``raft``."""

    def __init__(self, raft: RaftCore, config: RaftConfig, session: int) -> None:
        self._raft = raft
        self._config = config
        self._session = session
        self._number = 0
        self._queued: dict[PendingRequest, bytes] = {}
        self._queued_bytes = 0
        self._sent: _Batch | None = None
        self._appended: dict[tuple[int, int], tuple[PendingRequest, bytes]] = {}  # by term and index
        self._queued_reads: dict[PendingRequest, int] = {}
        self._sent_reads: _Batch | None = None
        self._confirmed_reads: dict[PendingRequest, _Confirmed] = {}
        self._handshake: _Batch | None = None
        self._accepted_term = 0  # the term whose leader has accepted the handshake
        self._shares_keys = True
        self._membership_index = 0
        self._paused_until = 0, -inf
        """A term and a time: a pause ends with its leader, so that a transfer delays nothing further."""
        self._failure = ""
        self._applied = raft.log.applied
        self._applied_term = 0

    # --- callers ---------------------------------------------------------------------------------

    def propose(self, call: PendingRequest, command: bytes) -> None:
        """Queue a command, or fail ``call`` with :class:`ProposalDropped` if it exceeds a limit."""
        limits, size = self._raft.config, len(command)
        if size > limits.max_bytes:
            text = f"the proposed Raft command has {size} bytes; 1 to {limits.max_bytes} are allowed"
            call.fail(ProposalDropped(text))
        elif self._queued_bytes + size > limits.max_uncommitted:
            text = f"too much uncommitted data waits for the Raft leader ({self._queued_bytes} bytes); try again later"
            call.fail(ProposalDropped(text))
        elif len(self._queued) + len(self._queued_reads) >= _MAX_QUEUED:
            call.fail(ProposalDropped(_TOO_MANY))
        else:
            self._queued[call] = command
            self._queued_bytes += size

    def read(self, call: PendingRequest) -> None:
        """Queue a read, or fail ``call`` with :class:`ProposalDropped` if the queue is full."""
        if len(self._queued) + len(self._queued_reads) >= _MAX_QUEUED:
            call.fail(ProposalDropped(_TOO_MANY))
        else:
            self._queued_reads[call] = 0

    def _queue_again(self, calls: list[tuple[PendingRequest, bytes]]) -> None:
        """Put commands that were sent in vain before the queued ones, which were all proposed later."""
        if calls:
            calls = unjoined(calls)
            self._queued = dict(calls) | self._queued
            self._queued_bytes += sum([len(command) for _, command in calls])

    def timeout_error(self, call: PendingRequest, *, is_read: bool) -> RaftError:
        """Return the error for a call whose timeout has expired."""
        cause = f" ({self._failure})" if self._failure else ""
        if call in self._queued or (is_read and self._raft.leader is None):
            return self._not_leader(f"timed out waiting for a leader to accept the request{cause}")
        if is_read:
            return OutcomeUnknown(f"the Raft read timed out{cause}")
        return OutcomeUnknown(f"the Raft proposal timed out{cause}; it may still be applied")

    def forget(self, call: PendingRequest) -> None:
        """Drop an abandoned call. A command that is still queued is never sent."""
        if (shared := call.shared) is not None:
            call.shared = None
            shared.waiting -= 1
            if shared.waiting:
                return
            call = shared
        self._queued_bytes -= len(self._queued.pop(call, b""))
        self._appended.pop((call.term, call.index), None)
        self._queued_reads.pop(call, None)
        self._confirmed_reads.pop(call, None)
        self._sent = _without(self._sent, call)
        self._sent_reads = _without(self._sent_reads, call)

    def stop(self, failure: Exception | None, reason: str) -> None:
        """Fail all calls, because the node has stopped."""
        for call in [*self._queued, *self._queued_reads]:
            self._fail(call, failure or ProposalDropped(reason))
        appended = [call for call, _ in self._appended.values()]
        for call in [*_calls(self._sent), *appended]:
            self._fail(call, after_sending(failure or OutcomeUnknown(reason)))
        for call in [*_calls(self._sent_reads), *self._confirmed_reads]:
            self._fail(call, failure or OutcomeUnknown(reason))

    def _fail(self, call: PendingRequest, error: Exception) -> None:
        self.forget(call)
        call.fail(error)

    def _not_leader(self, reason: str) -> NotLeader:
        error = not_leader(self._raft.leader)
        error.args = (f"{error}, and forwarding failed: {reason}",)
        return error

    # --- requests --------------------------------------------------------------------------------

    def poll(self, now: float) -> list[ForwardRequest]:
        """Complete the reads whose index is applied, and return the requests to send now."""
        if self._confirmed_reads:
            for call in [call for call, read in self._confirmed_reads.items() if read.log_index <= self._applied]:
                call.succeed(self._confirmed_reads.pop(call).result)
        if not (self._queued or self._queued_reads or self._sent or self._sent_reads):
            return []
        raft = self._raft
        if self._sent_reads is not None and self._sent_reads.request.term != raft.term:
            self._queued_reads.update(self._sent_reads.calls)
            self._sent_reads = None
        if obstacle := self._obstacle():
            self._reject_unsent(obstacle)
            return []
        if raft.leader is None:
            for call in [call for call in self._queued if call.send_by <= now]:
                self._fail(call, self.timeout_error(call, is_read=False))
        # Without an entry of this term, the log may lack the cluster ID, which the leader requires.
        is_following = raft.log.last_term == raft.term or raft.leader in raft.config.trusted
        if raft.leader is None or not is_following or (raft.term, now) < self._paused_until:
            return []
        if self._membership_index != raft.log.membership_index:  # this node may have been removed
            self._membership_index, self._accepted_term = raft.log.membership_index, 0
        if raft.leader != raft.id and self._accepted_term != raft.term:
            if self._handshake is None or self._handshake.request.term != raft.term:
                self._handshake = _Batch(self._new_request(), {})
            return self._due(now, self._handshake)
        if self._queued and self._sent is None and not self._awaits_earlier_term():
            self._sent = self._batch_commands()
        if self._queued_reads and self._sent_reads is None:
            self._sent_reads = _Batch(self._new_request(is_read=True), self._queued_reads)
            self._queued_reads = {}
        return self._due(now, self._sent, self._sent_reads)

    def _awaits_earlier_term(self) -> bool:
        for term, _ in self._appended:  # the oldest is first
            return term != self._raft.term
        return False

    def _obstacle(self) -> str | None:
        """Return why waiting for the leader is pointless, if it is."""
        raft = self._raft
        if raft.leader in raft.eligibility.logless:
            return "the leader persists no log, like a node of Orbit-RS"
        if raft.leader is None and raft.log.membership.members and raft.id not in raft.log.membership.members:
            return f"{raft.id} is not a member of the Raft cluster"
        return None

    def _new_request(self, *, is_read: bool = False) -> ForwardRequest:
        raft = self._raft
        assert raft.leader is not None
        self._number += 1
        return ForwardRequest(raft.term, raft.id, raft.leader, self._session, self._number, (), is_read)

    def _batch_commands(self) -> _Batch:
        """Take as many queued commands as an AppendEntries request may carry."""
        limits = self._raft.config
        count = len(self._queued)
        if count <= limits.max_entries and self._queued_bytes + ENVELOPE * count <= limits.max_bytes:  # hot path
            queued = list(self._queued.items())
            self._queued = {}
            self._queued_bytes = 0
        else:
            queued = self._take_first()
        request = self._new_request()
        requests = joined(queued, shares_keys=self._shares_keys)
        request.commands = [(command, call.context) for call, command in requests]
        calls = {call: position for position, (call, _) in enumerate(requests)}
        log = self._raft.log
        after = log.last_index if log.last_term == request.term else 0
        identities = frozenset([identity_of(command) for command, _ in request.commands])
        return _Batch(request, calls, after=after, identities=identities)

    def _take_first(self) -> list[tuple[PendingRequest, bytes]]:
        limits = self._raft.config
        size = 0
        queued: list[tuple[PendingRequest, bytes]] = []
        for call, command in islice(self._queued.items(), limits.max_entries):
            if queued and size + len(command) + ENVELOPE * (len(queued) + 1) > limits.max_bytes:
                break
            queued.append((call, command))
            size += len(command)
        self._queued_bytes -= size
        for call, _ in queued:
            del self._queued[call]
        return queued

    def _due(self, now: float, *batches: _Batch | None) -> list[ForwardRequest]:
        requests = []
        for batch in batches:
            if batch is not None and batch.due <= now and batch.request.term == self._raft.term:
                batch.due = now + batch.backoff * self._config.election_timeout[0]
                batch.backoff = min(2 * batch.backoff, _MAX_BACKOFF)
                requests.append(batch.request)
        return requests

    # --- responses -------------------------------------------------------------------------------

    def receive(self, response: ForwardResponse, now: float) -> None:
        """Process a response. Responses may be lost, delayed, duplicated or reordered."""
        if batch := _matching(self._sent, response):
            self._sent = None
        elif batch := _matching(self._sent_reads, response):
            self._sent_reads = None
        elif batch := _matching(self._handshake, response):
            self._handshake = None
        else:
            return
        request = batch.request
        if response.refusal:
            for call in batch.calls:
                call.fail(self._not_leader(response.refusal))
            self.link_failed(request.term, response.refusal, now, is_refusal=True)
            return
        self._accepted_term, self._failure = request.term, ""
        if not request.is_read:
            self._shares_keys = response.shares_keys
        rejected = []
        last_index = max(response.outcomes)[0] if response.taken else None
        for call, position in batch.calls.items():
            index, error = response.outcomes[position]
            if index == last_index and isinstance(call, SharedCall):
                rejected += call.cut(response.taken)
            if error:
                call.fail(ProposalDropped(error))
            elif request.is_read:
                self._confirmed_reads[call] = _Confirmed(index, index)
            elif response.unlogged:
                self._confirmed_reads[call] = _Confirmed(index, unlogged_outcome(index, response.unlogged))
            elif index:
                self._expect(call, batch, index, request.commands[position][0])
            else:
                rejected.append((call, request.commands[position][0]))
        if rejected and not any(index for index, _ in response.outcomes):  # the leader is not ready
            self._paused_until = request.term, now + self._config.heartbeat_interval
        self._queue_again(rejected)

    def _expect(self, call: PendingRequest, batch: _Batch, index: int, command: bytes) -> None:
        call.term, call.index = batch.request.term, index
        if index > self._applied:
            self._appended[call.term, index] = call, command
        elif index in batch.results:
            _, result, error = batch.results[index]
            _complete(call, result, error)
        else:
            call.fail(OutcomeUnknown(f"this node has no result of Raft entry {index}; it may have been applied"))

    def link_failed(self, term: int, reason: str, now: float, *, is_refusal: bool) -> None:
        """Record that the connection to the leader of ``term`` has failed. After a refusal, waiting is pointless."""
        if term != self._raft.term:
            return
        self._accepted_term, self._handshake, self._failure = 0, None, reason
        self._paused_until = term, now + self._config.heartbeat_interval
        for batch in (self._sent, self._sent_reads):
            if batch is not None:
                batch.due = -inf
        if is_refusal:
            self._reject_unsent(reason)
            for call in list(_calls(self._sent)):
                self._fail(call, OutcomeUnknown(f"forwarding failed after the command was sent: {reason}"))

    def _reject_unsent(self, reason: str) -> None:
        """Fail the calls that certainly have no effect. A command that was sent may have been appended."""
        for call in [*self._queued, *self._queued_reads, *_calls(self._sent_reads)]:
            self._fail(call, self._not_leader(reason))

    # --- the state machine -----------------------------------------------------------------------

    def applied(self, entry: Entry, result: Any, error: Exception | None) -> bool:
        """Record the outcome of the next entry, and return whether a caller may get it."""
        self._applied = entry.index
        if entry.term > self._applied_term:
            self._end_terms_before(entry.term)
        appended = self._appended.pop((entry.term, entry.index), None)
        if appended is not None:
            _complete(appended[0], result, error)
            return True
        batch = self._sent
        if batch is None or entry.index <= batch.after or entry.term != batch.request.term:
            return False
        identity = identity_of(entry.command)
        if identity not in batch.identities:
            return False
        if len(batch.results) >= _MAX_RESULTS:
            batch.has_gap = True
            return False
        batch.results[entry.index] = identity, result, error
        return True

    def restored(self, index: int, term: int) -> None:
        """Record a snapshot from the leader, which shows neither the entries that it covers nor their results."""
        self._applied = index
        for call in [call for call, _ in self._appended.values() if call.index <= index]:
            self._fail(call, OutcomeUnknown("the entry was replaced by a snapshot and may or may not be applied"))
        if self._sent is not None and index > self._sent.after:
            self._sent.has_gap = True
        self._end_terms_before(term)

    def _end_terms_before(self, term: int) -> None:
        """Queue again the commands that earlier terms have certainly not committed (rule 1)."""
        self._applied_term = term
        lost = [self._appended.pop(key) for key in [key for key in self._appended if key[0] < term]]
        batch = self._sent
        if batch is None or batch.request.term >= term:
            self._resend(lost)
            return
        self._sent = None
        seen = {identity: index for index, (identity, _, _) in batch.results.items()}
        for call, position in batch.calls.items():
            command, _ = batch.request.commands[position]
            index = seen.get(identity_of(command))
            if index is not None and command.startswith(MARK):
                call.term, call.index = batch.request.term, index
                _, result, error = batch.results[index]
                if isinstance(call, SharedCall):
                    lost += call.cut(len(result.result))
                _complete(call, result, error)
            elif batch.has_gap or index is not None:
                call.fail(OutcomeUnknown("the Raft leader changed before it responded; the command may be applied"))
            else:
                lost.append((call, command))
        self._resend(lost)

    def _resend(self, lost: list[tuple[PendingRequest, bytes]]) -> None:
        """Queue again the commands that have ended with their leader's term, as often as each allows."""
        kept = []
        for call, command in unjoined(lost):
            call.resends -= 1
            if call.resends < 0:
                call.fail(ResentTooOften("the Raft leader has changed again before it has committed the request"))
            else:
                kept.append((call, command))
        self._queue_again(kept)


def _complete(call: PendingRequest, result: Any, error: Exception | None) -> None:
    if error is None:
        call.succeed(result)
    else:
        call.fail(error)


def _calls(batch: _Batch | None) -> Iterable[PendingRequest]:
    return () if batch is None else batch.calls


def _without(batch: _Batch | None, call: PendingRequest) -> _Batch | None:
    """Remove ``call`` from ``batch``, and return the batch if another call waits for it."""
    if batch is None:
        return None
    batch.calls.pop(call, None)
    return batch if batch.calls else None


def _matching(batch: _Batch | None, response: ForwardResponse) -> _Batch | None:
    """Return ``batch`` if ``response`` is a well-formed response to its request."""
    if batch is None or (batch.request.session, batch.request.number) != (response.session, response.number):
        return None
    expected = 1 if batch.request.is_read else len(batch.request.commands)
    return batch if response.refusal or len(response.outcomes) == expected else None
