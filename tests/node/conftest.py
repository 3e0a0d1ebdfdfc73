"""Shorter waits before a node logs or changes its readiness. The nodes have real sockets, so time is real too."""

from dataclasses import replace

import pytest

from orbit_net.node import EmbeddedNode


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr("orbit_net._node.group._INTERVAL", 0.02)
    monkeypatch.setattr("orbit_net._transports.raft.member.duties._INTERVAL", 0.02)
    monkeypatch.setattr("orbit_net._transports.raft.member.duties._ELECTIONS", 0.1)
    monkeypatch.setattr("orbit_net._transports.raft.events.notifications._FOUNDING_TIME", 0.1)
    monkeypatch.setattr("orbit_net._base.log.rate_limit.PASSING", 0.05)


@pytest.fixture
def frequent_snapshots(monkeypatch):
    monkeypatch.setattr(EmbeddedNode, "DEFAULT_RAFT", replace(EmbeddedNode.DEFAULT_RAFT, snapshot_threshold=4))
