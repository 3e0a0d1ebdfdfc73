"""Bugs to inject into transactions, which the simulation must detect."""

from __future__ import annotations

from orbit_net._transports.common.wal import record_log as recovery
from orbit_net._transports.common.wal.record_log import RecordLog, Segment
from orbit_net._transports.transactions.convert import TransactionIdConverter, TransactionVoteConverter
from orbit_net._transports.transactions.coordinating.core import DispatchedCore
from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
from orbit_net._transports.transactions.coordinating.waiter import OutcomeWaiter
from orbit_net._transports.transactions.core.behaviours import Behaviours
from orbit_net._transports.transactions.core.coordinator import CoordinatorCore
from orbit_net._transports.transactions.core.history import History
from orbit_net._transports.transactions.core.lock_table import LockTable
from orbit_net._transports.transactions.core.participant import ParticipantCore
from orbit_net._transports.transactions.core.read_set import ReadSet
from orbit_net._transports.transactions.core.transaction import Transaction
from orbit_net._transports.transactions.core_driver import CoreDriver
from orbit_net._transports.transactions.participating.host import ParticipantHost
from orbit_net._transports.transactions.sending.batch_client import ExchangePool, NodeMessage, PostedBroadcast
from orbit_net._transports.transactions.serving import batch_service as exchange_service
from orbit_net._transports.transactions.serving import service
from orbit_net._transports.transactions.storage.disk import _DiskRecords
from orbit_net._transports.transactions.storage.journal import Journal
from orbit_net.transactions import DiskLog, MemoryLog, MemoryVoteLog
from support.mutation import Bug

__all__ = ["BUGS", "Bug"]


BUGS = {
    # --- the coordinator
    "the decision is told before it is durable": Bug(
        CoordinatorCore,
        "_commit",
        "after=(self._tell(transaction, transaction.participants, now),",
        "now=(self._tell(transaction, transaction.participants, now),",
    ),
    "the decision is repeated before it is durable": Bug(
        CoordinatorCore,
        "tick",
        "(decisions if transaction.phase is Phase.COMMITTING else messages)",
        "messages",
    ),
    "no decision is written": Bug(CoordinatorCore, "_commit", "records=(Decided(", "lazy=(Decided("),
    "one vote is enough": Bug(
        CoordinatorCore, "vote", "return Effects() if transaction.waiting else self._decide", "return self._decide"
    ),
    "a no is taken for a yes": Bug(CoordinatorCore, "vote", "if not yes:\n", "if False:\n"),
    "one acknowledgement is enough": Bug(
        CoordinatorCore,
        "acknowledge",
        "return Effects() if transaction.waiting else self._finish",
        "return self._finish",
        seed=7,
    ),
    "an unknown transaction is presumed to be committed": Bug(
        CoordinatorCore, "status", "PRESUMED_ABORTED", "TransactionState(StateKind.COMMITTED)"
    ),
    "a new log says that what it does not know is aborted": Bug(
        CoordinatorCore, "lacks_run", "transaction_id.log_id != 0", "False", seed=55
    ),
    "a restarted coordinator forgets its decisions": Bug(
        CoordinatorCore, "recover", "for record in stored.decisions", "for record in ()", seed=4
    ),
    "a decision is told only once": Bug(CoordinatorCore, "_again", "now + transaction.delay", "now + 1e9"),
    "the turn of the next transaction never comes": Bug(
        CoordinatorCore, "_next", "for turn in turns", "for turn in [*turns][:0]"
    ),
    "numbers begin anew with each start": Bug(
        CoordinatorCore, "recover", "count(first_number(stored.opened))", "count(1)", seed=11
    ),
    "room is made by forgetting what is decided": Bug(
        CoordinatorCore, "make_room", "if transaction.phase is Phase.ABORTING:", "if True:"
    ),
    "a decided transaction is said to be over before it is": Bug(
        Transaction,
        "news",
        "self.state, final",
        "TransactionState(StateKind.COMMITTED) if self.state.kind.commits else self.state, final",
        seed=4,
    ),
    "only one of those who wait is told again": Bug(
        Transaction, "outgoing", "tuple(self.waiting.values())", "tuple(self.waiting.values())[:1]"
    ),
    # --- participants
    "who is in doubt never asks": Bug(ParticipantCore, "tick", "questions.append(", "(lambda question: None)("),
    "the vote is said before it is durable": Bug(
        ParticipantCore,
        "_vote_on",
        "after=(self._yes(name, claim.operations),)",
        "now=(self._yes(name, claim.operations),)",
    ),
    "the vote is not written": Bug(ParticipantCore, "_vote_on", "records=(Voted(", "lazy=(Voted("),
    "a commit is acknowledged before it is durable": Bug(
        ParticipantCore, "_apply", "after=(_acknowledgement(name),)", "now=(_acknowledgement(name),)"
    ),
    "who is in doubt guesses": Bug(
        ParticipantCore,
        "on_status",
        "if doubt is None or not (state.kind.commits or state.kind.aborts):",
        "if doubt is None:",
    ),
    "a restarted participant forgets its votes": Bug(
        ParticipantCore, "recover", "for vote in stored.votes:", "for vote in ():"
    ),
    "a restarted participant forgets what it applied": Bug(
        ParticipantCore, "recover", "recover(stored.applied,", "recover((),"
    ),
    "a restarted participant forgets its states": Bug(ParticipantCore, "recover", "dict(stored.states)", "{}"),
    "a state that has changed since it was read is taken": Bug(
        Behaviours, "attempt", "if has_reads:", "if False:", seed=3
    ),
    "what was applied is forgotten": Bug(History, "apply", "applied[name] = next(self._order)", "pass"),
    "what is older than what is remembered is taken for new": Bug(
        History, "standing", "transaction_id.place <= horizon", "False", seed=9
    ),
    "what is younger than what is remembered is refused": Bug(
        History, "_prune", "sorted(some)[len(some) // 2]", "max(some) + 1_000"
    ),
    # --- locks
    "an actor is not locked": Bug(LockTable, "_fits", "not holders or", "True or"),
    "who reads lets others write": Bug(
        LockTable, "_fits", "(claim.shared and all(holders.values()))", "all(holders.values())"
    ),
    "who reads does not wait for who writes": Bug(
        LockTable, "_fits", "(claim.shared and all(holders.values()))", "claim.shared"
    ),
    "a lock is kept after the end": Bug(LockTable, "release", "del holders[name[1]]", "pass"),
    "who waits is forgotten": Bug(LockTable, "pop", "not queue or not self._fits(queue[0])", "True"),
    "who waits in a circle waits on": Bug(LockTable, "_younger", "if oldest is not None", "if None"),
    # --- what drives them
    "a reply does not wait for the disk": Bug(
        CoreDriver,
        "reply",
        "self._journal.submit(effects, partial(self._reply, effects, take))",
        "self._journal.submit(effects, lambda: None); self._reply(effects, take)",
    ),
    "a state is told before it is durable": Bug(
        CoreDriver, "sync", "await self._journal.written(Effects())", "pass", seed=2
    ),
    "a coordinator goes on after its log has failed": Bug(CoreDriver, "_fail", "self.failure = error", "pass"),
    "what is written is taken for durable at once": Bug(
        Journal,
        "run",
        "self._busy = True",
        "self._busy = [follow() for _, follow in batch] is not None; batch = ()",
    ),
    "what has no records overtakes what has": Bug(
        Journal, "submit", "if not records and not self._queue and not self._busy:", "if not records:", seed=2
    ),
    "lazy records are written behind later ones": Bug(
        Journal, "submit", "(*self._lazy, *records), []", "(*records, *self._lazy), []"
    ),
    "lazy records are lost": Bug(Journal, "submit", "(*self._lazy, *records), []", "records, []"),
    "a failed write is taken for done": Bug(Journal, "run", "if raised is not None:", "if False:"),
    "those who wait are forgotten when the log fails": Bug(Journal, "_fail", "self._release()", "pass", seed=10),
    "the owner is not told when the log fails": Bug(CoordinatorEngine, "_on_log_failed", "self._end(", "(", seed=37),
    "an answer is lost on its way to the core": Bug(
        CoordinatorEngine,
        "_on_delivered",
        "isinstance(delivery.reply, (Vote, Acknowledge))",
        "isinstance(delivery.reply, Vote)",
    ),
    "an abort by an early vote is not executed": Bug(
        DispatchedCore, "_count_early_votes", "return effects", "return Effects()"
    ),
    "a message is in flight for ever": Bug(CoreDriver, "_ask", "self._in_flight.difference_update(keys)", "pass"),
    "a coordinator speaks of what is not durable": Bug(
        CoordinatorEngine, "get_transaction_state", "await self._sync()", "pass", seed=4
    ),
    "a read is answered before it is durable": Bug(
        ParticipantHost, "read", "await self.driver.sync()", "pass", seed=30
    ),
    "what was read is not compared": Bug(ReadSet, "add", "    add(operation)\n", "", seed=3),
    "an abort is a success for the owner": Bug(OutcomeWaiter, "result", "if not state.kind.commits:", "if False:"),
    # --- logs
    "records are not synced": Bug(Segment, "append", "self._file.sync()", "pass"),
    "a checkpoint lacks the votes": Bug(MemoryVoteLog, "load", "tuple(self._votes.values())", "()"),
    "a checkpoint lacks the decisions": Bug(
        MemoryLog, "records", "(Opened(self._opened), *self._decisions.values())", "(Opened(self._opened),)", seed=4
    ),
    "a checkpoint forgets a record too many": Bug(
        _DiskRecords, "checkpoint", "self._log.number + 1", "self._log.number + 2"
    ),
    "a checkpoint is not read": Bug(
        _DiskRecords, "_read", "for piece in self._log.read_checkpoint():", "for piece in ():"
    ),
    "an opening of the log is not counted": Bug(
        DiskLog, "load", "self._log.append([encode_record(Opened(stored.opened))])", "pass"
    ),
    "what a checkpoint replaces is removed first": Bug(
        RecordLog,
        "_adopt",
        "self._replace_manifest(",
        "self._directory.remove(before.files - {checkpoint_name(info.file)}); self._replace_manifest(",
    ),
    "each opening has another log": Bug(DiskLog, "load", "self._decisions.log_id = self._log.log_id", "pass"),
    "a flipped bit is taken for a torn end": Bug(
        recovery, "recover", "if batch.torn and info is last:", "if info is last:", seed=8
    ),
    # --- messages
    "each participant gets the operations of all": Bug(
        service.TransactionService, "_deliver", "tuple(operations.get(name, ()))", "message.operations"
    ),
    "a participant gets one operation of several": Bug(
        service, "_operations_by_target", ".append(operation)", "[:] = [operation]"
    ),
    "a failure is an acknowledgement that says never": Bug(
        service.TransactionService, "_deliver", "except TransactionRefused", "except OrbitError", seed=4
    ),
    "a message does not say which log its transaction is in": Bug(
        TransactionIdConverter, "to_proto", "log_id=transaction_id.log_id", "log_id=0"
    ),
    "a no arrives as a yes": Bug(TransactionVoteConverter, "to_proto", "int(vote.kind)", "0"),
    # --- streams
    "a broadcast after its lookups never ends": Bug(ExchangePool, "deliver", "ended.set()", "None", seed=6),
    "a stream tells a no as a yes": Bug(
        exchange_service, "_is_plain", "answer.vote.kind is VoteKind.YES and", "", seed=2
    ),
    "a stream that breaks is taken for an answer": Bug(
        NodeMessage, "fail", "self._posted.fall_back(self, error)", "self._posted.answered(self, None)", seed=2
    ),
    "what breaks with a stream is not sent again": Bug(
        PostedBroadcast, "fall_back", "self._tasks.start_soon(self._fall_back, part, error)", "pass", seed=4
    ),
    "a commit by its number is for whoever was asked last": Bug(
        exchange_service._Session,
        "_commit",
        "self._prepared.pop(number, None)",
        "(self._prepared.popitem()[1] if self._prepared else None)",
        seed=20,
    ),
}
