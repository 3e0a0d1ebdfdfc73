"""The logs of a ``TransactionNode`` in a test that needs no folder."""

from orbit_net.transactions import MemoryLog, MemoryVoteLog


def memory_logs(**options):
    """Return the node's ``options``, with a log in memory in place of each that they lack."""
    if options.get("directory") is not None or options.get("shared_log") is not None:
        return options
    given = {name: value for name, value in options.items() if value is not None}
    return {"log": MemoryLog(), "votes": MemoryVoteLog()} | given
