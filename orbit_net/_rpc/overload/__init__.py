"""Overload control: when user code starts on a busy event loop, and which calls are shed.

``docs/internals/overload.md`` has the rules, and a picture of the queues.

- ``start_queue``, ``limits`` and ``adaptive_limit`` decide when a call starts, and whether it is shed. They do no I/O,
  and take the time as an argument.
- ``spacing`` starts calls at intervals if they compute after an await, unless ``batching`` finds that they share work.
- ``pacer`` drives the start queue from the event loop, and ``work`` times the steps of one call.
- ``thread_queue`` sheds the calls that have waited too long for a handler thread, by the same rule as the start queue.
- ``shedding`` has the status of a shed call, and the services that are exempt.
"""
