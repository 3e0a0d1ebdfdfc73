"""Format 1 of ``.outcomes.json``, in which a Raft node stores the outcomes of ``apply``."""

import shutil
from pathlib import Path

from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.directory import LogDirectory
from orbit_net._transports.raft.core.outcome_history import OutcomeRecord
from orbit_net._transports.raft.storage.outcomes import read_outcomes, write_outcomes

FIXTURE = Path(__file__).parent / "data" / "outcomes-1.json"
LOG_ID = 2**64 - 1
RECORD = OutcomeRecord(2, 20, binding=[5, 17], replayed=[11], first_hand=[(1, 9), (13, 20)], results=[(7, '"paid"')])


def test_format_1_of_the_outcomes_is_read_only_for_its_own_log(tmp_path):
    shutil.copy(FIXTURE, tmp_path / ".outcomes.json")
    directory = LogDirectory(tmp_path, LocalFiles())
    assert read_outcomes(directory, LOG_ID) == RECORD
    assert read_outcomes(directory, 7) is None


def test_outcomes_are_written_in_format_1(tmp_path):
    write_outcomes(LogDirectory(tmp_path, LocalFiles()), LOG_ID, RECORD)
    assert (tmp_path / ".outcomes.json").read_bytes() == FIXTURE.read_bytes()
