"""Real processes over TCP with logs on disk, killed while clients move money."""

import pytest
from clusters.transactions.crashing_logs import MOMENTS
from clusters.transactions.killing import kill_nodes

pytestmark = [pytest.mark.anyio, pytest.mark.stress]


async def test_transfers_stay_atomic_when_nodes_are_killed_in_any_commit_phase(tmp_path, anyio_backend_name):
    outcome = await kill_nodes(tmp_path, anyio_backend_name, len(MOMENTS))
    assert outcome.wrong == []
    assert outcome.committed >= 20 * len(MOMENTS)
    assert set(outcome.kills.values()) == {1}
