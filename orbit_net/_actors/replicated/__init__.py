"""Runs ``Actor`` classes in the Raft group of an ``EmbeddedNode``.

A call is a request to the group, like a transaction on replicated participants. Any voter takes it (:mod:`.calls`), and
Raft's forwarding carries it to the leader at most once (:mod:`.protocol`). The leader runs it from start to end in one
step, with all the actors that it calls (:mod:`.executor`, :mod:`.step`). Its writes and its outcome are a part of one
log entry. So:

- Calls take no locks and do not conflict. They are strictly serializable, in the order of the log.
- Nothing is answered from what may never commit, because a read and a failure are in the log too.
- A method cannot wait. :mod:`.worker` fails one that tries, and keeps it from harming the leader.

The leader also fires the reminders (:mod:`.reminders`). Only their methods may wait, while :mod:`.holds` turns away the
calls of their actors. Each voter serves scans, watches and repairs from its own replica (:mod:`.states`).
"""
