"""Faults aimed at the critical points and the logs of two-phase commit."""

from __future__ import annotations

from pathlib import Path

from orbit_net._transports.transactions.core.records import Applied, Decided, Finished, Undone, Voted
from support.simulation.disk import Pace

__all__ = ["TransactionFaults"]


class TransactionFaults:
    """``kinds`` are for :class:`~support.simulation.faults.Faults`."""

    def __init__(self, bank):
        self._bank = bank
        self._random = bank.world.random
        self._waits_for = ()
        self.kinds = (
            self.lie_in_wait,
            self.lie_in_wait,
            self.lie_in_wait,
            self.lie_in_wait,
            self.hang,
            self.hang,
            self.stop,
            self.lose_decisions,
            self.rot,
            self.rot,
        )

    def _member(self):
        return self._random.choice(list(self._bank.members.values()))

    def stop(self):
        """Shut a node down gracefully; it restarts later."""
        member = self._member()
        if member.serving:
            self._bank.world.say(f"{member.host.name} stops")
            member.host.call(member.stop.set)

    # --- ambushes --------------------------------------------------------------------------------

    def lie_in_wait(self):
        """Arm a fault that fires when a record of some kind is durable but not yet announced."""
        self._waits_for = self._random.choice([Decided, Decided, Voted, Voted, Applied, Finished, Undone])

    def ambush(self, host, records):
        """Fire an armed fault at the node that wrote the records, or at their coordinator."""
        record = next((record for record in records if isinstance(record, self._waits_for)), None)
        if record is None:
            return
        self._bank.world.say(f"{host.name} has {type(record).__name__}, and")
        self._waits_for = ()
        if self._random.random() < 0.4:
            host = self._bank.world.hosts[record.transaction_id.coordinator.key]
        faults = self._bank.faults
        self._random.choice([faults.crash, faults.kill, faults.pause, self._lose_decisions, self._fail_log])(host)

    def _fail_log(self, host):
        member = self._bank.members[host.name]
        self._bank.world.say(f"a log of {host.name} fails")
        self._random.choice([member.decisions, member.votes]).doomed = True

    def end(self):
        """Disarm pending faults."""
        self._waits_for = ()
        for member in self._bank.members.values():
            member.decisions.doomed = member.votes.doomed = False

    # --- disks -----------------------------------------------------------------------------------

    def hang(self):
        """Stall a disk write for longer than the retransmission interval."""
        self._member().host.disk.pace = Pace(sync=self._random.choice([0.3, 1.0]))

    def lose_decisions(self):
        """Restart a coordinator without its log, so that an operator must resolve its transactions."""
        if self._random.random() < 0.5:
            self._lose_decisions(self._member().host)

    def _lose_decisions(self, host):
        if host.up:
            self._bank.faults.crash(host)
            self._bank.world.say(f"{host.name} has lost its decisions")
            self._bank.members[host.name].lose_decisions()

    def rot(self):
        """Flip a bit on the disk of a node that is down."""
        member = self._member()
        if member.host.up and member.rotten is None:
            self._bank.faults.crash(member.host)
            disk = member.host.disk
            files = [(path, size) for path in disk.files(Path("/")) if (size := disk.size(path))]
            if files:
                path, size = self._random.choice(files)
                first = self._random.choice([0, max(0, size - 50)])  # at the end it may look as if a crash had torn it
                member.rotten = path, self._random.randrange(first * 8, size * 8)
                self._bank.world.say(f"{path} of {member.host.name} has rotted")
                disk.flip(*member.rotten)
