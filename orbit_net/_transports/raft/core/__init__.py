"""The Raft algorithm as a sans-IO state machine: messages and ticks go in, writes and messages come out.

``raft``, ``log``, ``tracker``, ``quorum``, ``membership`` and ``read_only`` implement the paper and Ongaro's thesis.
Four modules add to them:

- ``candidacy`` keeps a node that is catching up from winning an election on an outdated membership.
- ``restored_id`` gives each restore of a backup its own cluster ID.
- ``cluster_id`` lets nodes recognise members of their own cluster. It also keeps nodes that have lost their disks from
  starting a second cluster.
- ``eligibility`` keeps nodes without a durable or complete log out of quorums.
- ``rejected_messages`` drops messages that no correct node can have sent.
"""
