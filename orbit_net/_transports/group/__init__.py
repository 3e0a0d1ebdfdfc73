"""The group's own state beside the program's state machine: a table of texts, and the receipts of idempotency keys.

It shares the log and the snapshots with the state machine. So a Raft node runs ``state.py`` and ``evaluator.py``, which
do no I/O. ``client.py`` and ``view.py`` stand on top of that node.
"""
