"""Transaction logs that survive node restarts or fail on demand."""

from orbit_net.errors import StorageError
from orbit_net.transactions import MemoryLog, MemoryVoteLog


def kept(make_log=MemoryLog, make_votes=MemoryVoteLog):
    """Logs that outlive their nodes: the same objects at each start."""
    found = {}

    def logs(name):
        return found.setdefault(name, (make_log(), make_votes()))

    logs.of = found
    return logs


class Gate:
    """A log that waits, or fails, when a kind of record is written. Not blocking, so it may only raise."""

    def __init__(self, log, kind, *, after=False):
        self.log, self.kind, self.after = log, kind, after
        self.blocking = self.checkpoint_due = False
        self.broken = False

    def load(self):
        return self.log.load()

    def write(self, records):
        hit = any(isinstance(record, self.kind) for record in records)
        if hit and not self.after:
            raise StorageError("the disk is gone")
        self.log.write(records)
        if hit:
            raise StorageError("the disk is gone, after it had written")

    def close(self):
        self.log.close()
