"""The runtime of ``Actor`` classes: state, transactions, idempotency keys, timers and reminders.

docs/cluster/actors.md has the guarantees for users. They rest on these invariants:

- A result is sent only after the turn's changes are durable.
- A turn runs only on durable state. So no result, error or reminder depends on a save that a failover of the store may
  still undo.
- The next turn sees exactly the state that a new activation would load. An activation that has been superseded cannot
  overwrite newer state.
- A call changes state at most once, and exactly once if it returns.
- A transaction is one commit of the store, so a crash leaves nothing to recover.
- Reminders are saved with the state, so they survive the loss of all processes. Each tick of a timer is a turn.

A plain ``Actor`` has no record in which to store receipts, so its calls get no automatic retries.
"""
