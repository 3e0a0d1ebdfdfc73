"""A model of the shared log's SQL. ``test_replicas.py`` compares it with PostgreSQL."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._transports.transactions.core.commits import NUMBER_BITS, RETAINED
from orbit_net._transports.transactions.core.coordinator import LOST
from orbit_net._transports.transactions.core.records import Decided, Failed
from orbit_net._transports.transactions.replicas import rounds
from orbit_net._transports.transactions.replicas.rounds import LONG_SILENCE, SILENCE, Result, Rewound, Slot
from orbit_net._transports.transactions.transaction_id import SHARED_NUMBERS
from support.simulation.violation import InvariantViolation

_ABANDONED = 60


@dataclass
class SlotRow:
    is_held: bool
    floor: int
    horizon: int
    beat: int
    seen: float

    @property
    def range(self):
        return self.floor >> NUMBER_BITS


@dataclass
class DecisionRow:
    record: Decided
    finished: bool = False
    refusal: str | None = None


class Tables:
    """The rows of one coordinator. Each method is one database transaction at the time ``now``."""

    def __init__(self, family=1 << 62, retained=RETAINED):
        self.family = family
        self.retained = retained
        self.is_rewound = False
        self.slots = {}
        self.decisions = {}

    def claim(self, now):
        if self.is_rewound:
            raise Rewound("marked")
        free = [log_id for log_id, row in self.slots.items() if not row.is_held and now - row.seen > SILENCE]
        log_id = min(free, default=self.family + len(self.slots))
        row = self.slots.setdefault(log_id, SlotRow(True, SHARED_NUMBERS, 0, 0, now))
        row.is_held, row.beat, row.seen = True, 0, now
        self._fence(now, _ABANDONED)
        return Slot(log_id, row.range)

    def run(self, work, now):
        result = Result([self._state(identity) for identity in work.asked])
        if work.sweep is not None:
            self._survey(work, result)
        is_held = self._write(work, now)
        self._end(work.ended)
        if work.sweep is not None or work.is_last:
            self._prune(work.slot.log_id)
        if is_held and work.sweep is not None and work.sweep.fences:
            result.fenced = self._fence(now, LONG_SILENCE if work.sweep.is_recent else SILENCE)
        if is_held and work.is_last:
            self._free(self.slots[work.slot.log_id], seen=-SILENCE - 1)
        return result if is_held else None

    def check_fenced(self, work):
        """Raise :class:`Rewound` unless a fence is why a round has not written."""
        row = self.slots.get(work.slot.log_id, SlotRow(False, None, 0, 0, 0))
        if rounds.has_lost_writes(work, row.floor, row.beat, is_held=row.is_held):
            self.is_rewound = True
            for each in self.slots.values():
                each.is_held = False
            raise Rewound("lost writes")

    def _state(self, identity):
        slot = self.slots.get(identity.log_id)
        if slot is None or identity.number >> NUMBER_BITS >= slot.range + slot.is_held:
            return LOST
        row = self.decisions.get((identity.log_id, identity.number))
        if row is None or row.record.transaction_id.id != identity.id:
            return rounds.state_of(identity.number, slot.floor, slot.horizon, finished=None, refusal=None)
        return rounds.state_of(identity.number, slot.floor, slot.horizon, finished=row.finished, refusal=row.refusal)

    def _survey(self, work, result):
        held = [log_id for log_id, row in self.slots.items() if row.is_held]
        result.replicas = len(held)
        refused = []
        for (log_id, number), row in sorted(self.decisions.items()):
            identity = row.record.transaction_id
            is_orphan = not row.finished and number >> NUMBER_BITS < self.slots[log_id].range
            if row.refusal is not None:
                refused.append(Failed(identity, row.refusal))
            elif is_orphan and work.slot.log_id == min(held, default=0) and identity not in work.sweep.adopted:
                result.orphans.append(row.record)
        result.refusals = "/".join(["digest", *(record.transaction_id.id for record in refused)])
        result.refused = None if result.refusals == work.sweep.refusals else refused

    def _write(self, work, now):
        row = self.slots.get(work.slot.log_id)
        if row is None or not row.is_held:
            return False
        if row.range != work.slot.range:
            return False
        if row.beat >= work.beat:
            return False
        if row.beat < work.confirmed:
            return False
        for record in work.decided:
            identity = record.transaction_id
            if (identity.log_id, identity.number) not in self.decisions and identity.number < row.floor:
                raise InvariantViolation(f"{identity} is recorded although the log has proved its abort")
            self.decisions.setdefault((identity.log_id, identity.number), DecisionRow(record))
        row.beat, row.floor, row.seen = work.beat, max(row.floor, work.floor), now
        return True

    def _end(self, ended):
        for record in ended:
            row = self.decisions.get((record.transaction_id.log_id, record.transaction_id.number))
            if row is not None and not row.finished:
                row.refusal = record.reason if isinstance(record, Failed) else None
                row.finished = row.refusal is None

    def _prune(self, log_id):
        slot = self.slots.get(log_id)
        numbers = [key[1] for key, row in self.decisions.items() if key[0] == log_id and row.finished]
        for number in sorted(each for each in numbers if each < slot.floor)[: -self.retained]:
            del self.decisions[log_id, number]
            slot.horizon = max(slot.horizon, number + 1)

    def _fence(self, now, silence):
        silent = [log_id for log_id, row in self.slots.items() if row.is_held and now - row.seen > silence]
        for log_id in silent:
            self._free(self.slots[log_id], now)
        return silent

    @staticmethod
    def _free(row, seen):
        row.is_held, row.seen = False, seen
        row.floor = (row.range + 1) << NUMBER_BITS
