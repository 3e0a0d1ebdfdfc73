"""The runtime of ``Actor`` classes: state, transactions, idempotency keys, timers and reminders.

Guarantees
----------

- Saves:
  - Guarantee: A result is sent only after the turn's changes are durable.
  - Limit: An actor's state and reminders are limited in size, measured as JSON in UTF-8.
- Failed turns:
  - Guarantee: A turn that raises or is cancelled changes nothing.
  - Limit: A caller's timeout or cancellation does not cancel a turn that has started, so that turn can still save.
- Failover:
  - Guarantee: A turn runs only on durable state. So no result, error or reminder depends on a save that a failover of
    the store may still undo.
- Activations:
  - Guarantee: The next turn sees exactly the state that a new activation would load. An activation that has been
    superseded cannot overwrite newer state.
- Reads:
  - Guarantee: A turn sees every change that was acknowledged before its call was made.
  - Limit: With a static directory, an actor that is active twice may read old state. It still cannot overwrite newer
    state.
- Delivery:
  - Guarantee: A call changes state at most once, and exactly once if it returns. It is retried after a lost connection.
  - Limit: The method may run again, and repeat effects outside of durable actors.
- Idempotency keys:
  - Guarantee: Calls of one actor with the same key apply once, and return the same result.
  - Limit: An actor keeps a key for at least 24 hours, by the node's clock, and perhaps much longer. An actor keeps only
    its latest 1,000 keys, or fewer if they are longer than 50 characters.
- Saves in doubt:
  - Guarantee: If a call has raised ``SaveInDoubt`` and you repeat it with the same idempotency key, the repetition
    succeeds only once the change is durable.
- Transactions:
  - Guarantee: A transaction is atomic and serializable across actors and nodes. A crash leaves nothing to recover.
  - Limit: The number of actors and their total size are limited. The method may run more than once.
- Reminders:
  - Guarantee: Reminders are saved with the state, and fire at least once, even after the loss of all processes. A
    reminder's state changes apply once.
  - Limit: A reminder is about a second late if another node has set it. Downtime and a backlog delay it too.
- Timers:
  - Guarantee: Each tick is a turn.
  - Limit: Timers end with the activation.

A class may derive from plain ``Actor`` instead of ``Actor[State]``. Such a class has typed methods, timers and
transactions, but no state and no reminders. It also has nowhere to store receipts, so its calls do not get the
automatic retries of a durable actor.
"""
