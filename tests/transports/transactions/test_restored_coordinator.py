"""A coordinator presumes an abort only for the runs that its copy of the log has seen."""

import json
import shutil

import pytest

from orbit_net._transports.transactions.core import runs
from orbit_net._transports.transactions.storage import runs as stored_runs
from orbit_net.errors import StorageError
from orbit_net.model import NodeId
from orbit_net.transactions import DiskLog, StateKind, TransactionCoordinator

pytestmark = pytest.mark.anyio

SHOP = NodeId("shop")


async def begin_in(folder):
    """Run a coordinator, and return a transaction that it has left undecided."""
    async with TransactionCoordinator(SHOP, None, log=DiskLog(folder)) as coordinator:
        return await coordinator.begin_transaction()


async def told_to_participants(folder, identities):
    async with TransactionCoordinator(SHOP, None, log=DiskLog(folder)) as coordinator:
        return [coordinator._engine._core.status(identity).kind for identity in identities]


async def test_older_copy_knows_no_outcome_of_the_later_runs(tmp_path):
    copied = await begin_in(tmp_path / "log")
    shutil.copytree(tmp_path / "log", tmp_path / "copy")
    later = [await begin_in(tmp_path / "log") for _ in range(2)]
    for _ in range(3):
        assert await told_to_participants(tmp_path / "log", [copied, *later]) == [StateKind.ABORTED] * 3
        kinds = await told_to_participants(tmp_path / "copy", [copied, *later])
        assert kinds == [StateKind.ABORTED, StateKind.UNKNOWN, StateKind.UNKNOWN]


async def test_runs_of_a_release_that_stored_none_count_as_the_logs_own(tmp_path):
    earlier = await begin_in(tmp_path)
    (tmp_path / ".runs.json").unlink()
    assert await told_to_participants(tmp_path, [earlier]) == [StateKind.ABORTED]


async def test_run_that_the_list_has_dropped_is_unknown(tmp_path, monkeypatch):
    for module in (runs, stored_runs):
        monkeypatch.setattr(module, "MAX_RUNS", 3)
    begun = [await begin_in(tmp_path) for _ in range(3)]
    assert await told_to_participants(tmp_path, begun) == [StateKind.UNKNOWN, StateKind.ABORTED, StateKind.ABORTED]


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ("", "damaged"),
        ("[]", "damaged"),
        ('{"format": 1, "log": "1", "runs": {}, "checksum": 1}', "checksum does not match"),
        ('{"format": 2, "checksum": 3373919818}', "newer version"),
    ],
)
async def test_unreadable_list_is_refused_and_the_folder_is_released(tmp_path, content, text):
    await begin_in(tmp_path)
    stored = (path := tmp_path / ".runs.json").read_text("utf-8")
    path.write_text(content, "utf-8")
    with pytest.raises(StorageError, match=text):
        await begin_in(tmp_path)
    path.write_text(stored, "utf-8")
    await begin_in(tmp_path)
    assert list(json.loads(path.read_text("utf-8"))["runs"]) == ["1", "2"]
