"""What a leader sends so that the other logs become like its own."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.raft.core.messages import AppendEntriesRequest, InstallSnapshot
from orbit_net._cluster.raft.core.progress import Replication

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._cluster.raft.core.config import CoreConfig
    from orbit_net._cluster.raft.core.log import RaftLog
    from orbit_net._cluster.raft.core.messages import Message
    from orbit_net._cluster.raft.core.progress import Progress


class Replicator:
    """The leader ``node`` of ``term``: what each member in ``progress`` may be sent now. Pure, as the core is."""

    __slots__ = ("_config", "_due", "_log", "_node", "_progress", "_seen", "_term")

    def __init__(
        self, node: str, term: int, log: RaftLog, progress: Mapping[str, Progress], config: CoreConfig
    ) -> None:
        self._node = node
        self._term = term
        self._log = log
        self._progress = progress
        self._config = config
        self._seen = 0  # the commit index at the last tick
        self._due = 0  # one that every member has to know by now

    def fall_due(self, *, at_once: bool = False) -> bool:
        """Have the members told of what is committed, if entries have not told them; return whether there is news.

        To be called at each tick: what was committed by the last one is due. A commit is no use to anybody but the
        state machines of the others. Told at once, it would cost as many messages as the entry did, and where one entry
        follows the other the next one says the same.
        """
        before, commit = self._due, self._log.commit
        self._due, self._seen = commit if at_once else self._seen, commit
        return self._due > before

    def heartbeats(self, round_: int) -> Iterator[Message]:
        """Yield a request without entries for every member, of the round ``round_``.

        It goes out whatever the member's window is: to be heard is what keeps it from an election. It names the entry
        before what is sent next, so that a member that lost what was sent ahead says so in its answer. While a snapshot
        is on its way, or what it would name is compacted, it names the beginning of the log, where all logs agree.
        """
        log = self._log
        for peer, progress in self._progress.items():
            prev = progress.next - 1
            term = None if progress.state is Replication.SNAPSHOT else log.term(prev)
            if term is None:
                if progress.state is not Replication.SNAPSHOT:
                    # What was sent last is compacted, so no heartbeat can find out whether it was lost. Nobody has to
                    # know: what comes after it takes a snapshot in any case.
                    progress.probe()
                prev = term = 0
            # Not further than ``prev``: behind it the member may have what another leader left, which is not committed.
            commit = min(log.commit, prev)
            yield AppendEntriesRequest(
                self._term, self._node, peer, prev, term, (), commit, round_, progress.admitted_log
            )

    def appends(self, round_: int) -> Iterator[Message]:
        """Yield everything that the members' windows have room for: entries, a commit index that is due, a snapshot."""
        for peer, progress in self._progress.items():
            while not progress.paused:
                message = self._next(peer, progress, round_)
                if message is not None:
                    yield message
                # Entries come in several requests; a commit index or a snapshot is said once.
                if not (isinstance(message, AppendEntriesRequest) and message.entries):
                    break

    def _next(self, peer: str, progress: Progress, round_: int) -> Message | None:
        log = self._log
        prev = progress.next - 1
        term = log.term(prev)
        if term is None:
            return self._snapshot(peer, progress, round_)
        entries = log.batch(progress.next, self._config.max_entries, self._config.max_bytes)
        # That it is there at all, a member hears by heartbeats.
        if not entries and progress.sent_commit >= self._due:
            return None
        progress.sent_commit = log.commit
        if entries:
            progress.sent(entries[-1].index)
        return AppendEntriesRequest(
            self._term, self._node, peer, prev, term, entries, log.commit, round_, progress.admitted_log
        )

    def _snapshot(self, peer: str, progress: Progress, round_: int) -> Message | None:
        """What the member needs next is compacted (§7). One that does not answer is not sent snapshots."""
        if not progress.active:
            return None
        snapshot = self._log.snapshot
        progress.sent_snapshot(snapshot.index)
        return InstallSnapshot(self._term, self._node, peer, snapshot, round_)
