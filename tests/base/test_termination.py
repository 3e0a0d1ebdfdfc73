"""The handler that stands in for ``SIG_DFL``. Each interpreter converts and compares handlers in its own way."""

import signal

import pytest

from orbit_net._base.termination import replace_default_action

pytestmark = pytest.mark.posix("SIGURG")


def test_stand_in_handles_the_signal_and_is_reported_as_the_default(monkeypatch):
    monkeypatch.setattr("orbit_net._base.fork._handlers", {})
    received = []
    replace_default_action(signal.SIGURG, received.append)
    try:
        signal.raise_signal(signal.SIGURG)
        assert signal.getsignal(signal.SIGURG) is signal.SIG_DFL
    finally:
        previous = signal.signal(signal.SIGURG, signal.SIG_DFL)
    assert previous is signal.SIG_DFL
    assert received == [signal.SIGURG]
