"""The wait for an idle loop in uWSGI's master. ``tests/system/frameworks/test_uwsgi.py`` runs the real one."""

import sys
from types import SimpleNamespace

import pytest

from orbit_net._rpc.sync import prefork
from orbit_net.testing import VirtualClock


@pytest.mark.parametrize(
    ("worker", "is_idle", "seconds"), [(None, False, 0), (1, False, 0), (0, True, 0.2), (0, False, 3)]
)
def test_only_the_master_waits_and_within_a_budget(monkeypatch, worker, is_idle, seconds):
    clock = VirtualClock()
    monkeypatch.setattr(prefork, "monotonic", clock)
    monkeypatch.setattr(prefork, "sleep", clock.advance)
    if worker is not None:
        monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(worker_id=lambda: worker))
    with prefork.IdleSelector() as selector:
        selector._current_wait = object() if is_idle else None
        for _ in range(10):
            selector.wait_until_idle()
    assert clock() == pytest.approx(seconds, abs=0.03)
