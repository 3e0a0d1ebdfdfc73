"""The procedures of the runbook in random order, with kills. ``scripts/administer.py`` runs other seeds, for longer."""

from pathlib import Path

import anyio
import pytest

from support.seeding import SEED

pytestmark = [pytest.mark.once, pytest.mark.release]

SECONDS = 20


@pytest.mark.parametrize("directory", ["static", "raft"])
def test_random_administration_loses_no_acknowledged_operation(directory, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "scripts")
    from administration.random_run import run

    done = anyio.run(run, tmp_path, directory, SEED, SECONDS)
    assert done.keys() - {"acknowledged", "aborted", "unknown", "keys"}
