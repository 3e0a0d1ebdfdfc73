"""The tasks of a node that no call starts: delivering due reminders, and removing expired receipts."""
