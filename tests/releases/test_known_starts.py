"""The file in which an ``OrbitNode`` records the starts of its peers keeps its format."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from orbit_net._orbit_node.homes.starts import KnownStarts, Starts
from orbit_net._orbit_node.homes.store import RecordStore
from orbit_net.errors import StorageError
from orbit_net.model import NodeId

FIXTURE = Path(__file__).parent / "data" / "known-starts-1.json"
FILE = "homes/.known-starts.json"


@pytest.fixture
def store(tmp_path):
    with closing(RecordStore(tmp_path)) as store:
        store.load()
        yield store


def test_format_1_is_read_and_written(tmp_path, store):
    path = shutil.copy(FIXTURE, tmp_path / FILE)
    known = store.load_starts()
    assert known == KnownStarts({NodeId("b"): {2**64 - 1: 2**63, 7: 5}}, (3,))
    path.unlink()
    store.save_starts(known)
    assert path.read_bytes() == FIXTURE.read_bytes().strip()


def test_stored_step_shows_that_a_copy_of_a_running_folder_is_older(tmp_path, store):
    path = shutil.copy(FIXTURE.with_name("known-starts-1-steps.json"), tmp_path / FILE)
    witness, stored = Starts(1, (1,), store.load_starts()), Path(path).read_bytes().strip()
    store.save_starts(witness.known)
    assert Path(path).read_bytes() == stored
    copy, crashed = (Starts(7, (5, 6), KnownStarts(), (step, 0)) for step in (3, 4))
    for starts in (copy, crashed):
        starts.reports[NodeId("a")] = witness.report_for(NodeId("b"), announces=False)
    assert (copy.missed(), crashed.missed()) == ({NodeId("a"): 9}, {})
    copy.known = copy.accept_loss()
    assert not copy.missed()


@pytest.mark.parametrize(
    ("content", "message"),
    [("{", "delete it"), ('{"format": 1, "value": {}}', "Delete the file"), ('{"format": 2}', "unknown format")],
)
def test_unreadable_file_is_refused(tmp_path, store, content, message):
    (tmp_path / FILE).write_text(content)
    with pytest.raises(StorageError, match=message):
        store.load_starts()
