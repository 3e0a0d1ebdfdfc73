"""The group's own state beside the program's state machine: a table of texts, and the receipts of idempotency keys.

It shares the log and the snapshots with the state machine. Nothing here does I/O, and only ``clock.py`` reads a clock.
"""
