"""What a follower's log makes of a leader's requests (§5.3, §7)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from orbit_net._cluster.raft.core.log import RaftLog
    from orbit_net._cluster.raft.core.messages import AppendEntriesRequest, Snapshot


def match_entries(log: RaftLog, request: AppendEntriesRequest) -> dict[str, Any] | None:
    """Take over the entries, if what is before them agrees; return what the answer says.

    Returns None, and changes nothing, where an entry cannot be of the same cluster as the one that is here.
    """
    prev, entries = request.prev_log_index, request.entries
    if entries and prev < log.last_index and log.contradicts(entries):
        return None
    if prev < log.commit:
        # What is committed agrees (§5.4.3), and may be compacted: go on from there.
        entries, prev = entries[log.commit - prev :], log.commit
    elif log.term(prev) != request.prev_log_term:
        hint = log.conflict(prev, request.prev_log_term)
        where = {"match": hint, "match_term": log.term(hint) or 0, "rejected": prev}
        return {"success": False, "last_log_index": log.last_index, **where}
    log.accept(prev, entries)
    last = prev + len(entries)
    log.commit_to(min(request.leader_commit, last))
    return {"success": True, "last_log_index": log.last_index, "match": last}


def install(log: RaftLog, snapshot: Snapshot) -> dict[str, Any]:
    """Take over the snapshot, if it is ahead; return what the answer says."""
    if snapshot.index > log.commit:
        if log.term(snapshot.index) == snapshot.term:
            log.commit_to(snapshot.index)  # §7: retain what is there already
        else:
            log.restore(snapshot)
    return {"success": True, "last_log_index": log.last_index, "match": log.commit}
