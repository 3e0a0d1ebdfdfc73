"""The stored record of an actor: its state, reminders and receipts, and how operators read and edit it."""
