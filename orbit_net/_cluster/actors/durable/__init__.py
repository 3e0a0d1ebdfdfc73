"""The runtime of ``Actor`` classes: state, transactions, idempotency keys, timers and reminders."""
