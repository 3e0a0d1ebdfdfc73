"""Keeps work away from nodes that cannot be reached or keep crashing.

The problem
-----------

A lease proves only that a node can reach the directory. If a firewall blocks the node's own port, the node keeps its
lease and its actors, but no peer can call those actors.

The idea
--------

Each node regularly queries each peer (:mod:`.probe`), and records which of its connections fail (:mod:`.evidence`).
Suppose that node C's port is blocked. C can still connect to node A and query it, and A's response reports that A
cannot connect to C. C then *withdraws* (:mod:`.withdrawal`): it gives its actors to its peers (:mod:`.handover`), and
keeps running. Only the reports of peers that need C count (:mod:`.needs`).

An example
----------

The nodes A, B and C have a lease of 10 s, and a firewall starts to block connections to C.

1. A and B each fail twice in a row to connect to C. From then on they place new actors on other nodes.
2. C can still query A and B. Each response reports how long that peer's connections to C have been failing.
3. A and B both report 10 s of failures, so C withdraws. C transfers Raft leadership if it has it, and deactivates the
   actors that A or B can host.
4. The firewall is repaired, and A and B report success. C takes work again 10 s later.

``docs/cluster/node.md`` has the rules for users.
"""
