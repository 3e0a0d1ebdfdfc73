"""Participants whose states live in a Raft group, and the transactions that the group decides.

A transaction on replicated actors alone is one log entry. The leader runs their ``apply``, and takes no lock.

In a *mixed* transaction the group is the last participant. The coordinator prepares the hosted actors as usual. It then
submits the replicated operations, and the entry that applies them is also the decision to commit. A participant in
doubt can therefore get the outcome from any member, which aborts the transaction if it is undecided.
"""
