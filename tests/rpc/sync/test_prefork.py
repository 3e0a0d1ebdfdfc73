"""The wait for an idle loop in uWSGI's master. ``tests/system/frameworks/test_uwsgi.py`` runs the real one."""

import sys
from threading import get_ident
from types import SimpleNamespace

import pytest

from orbit_net import grpcio, sync
from orbit_net._rpc.sync import prefork
from orbit_net._rpc.sync.threads import Threads
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services_sync import HealthStub
from orbit_net.testing import VirtualClock


@pytest.mark.posix("uWSGI")
@pytest.mark.parametrize(
    ("worker", "is_idle", "seconds"), [(None, False, 0), (1, False, 0), (0, True, 0.3), (0, False, 3)]
)
def test_only_the_master_waits_and_within_a_budget(monkeypatch, worker, is_idle, seconds):
    clock = VirtualClock()
    monkeypatch.setattr(prefork, "monotonic", clock)
    monkeypatch.setattr(prefork, "sleep", clock.advance)
    if worker is not None:
        monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(worker_id=lambda: worker))
    with prefork.IdleSelector() as selector:
        selector._current_wait = object() if is_idle else None
        for _ in range(100):
            selector.wait_until_idle()
    assert clock() == pytest.approx(seconds, abs=0.03)


def test_mule_is_not_the_master(monkeypatch):
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(worker_id=lambda: 0, mule_id=lambda: 1))
    assert not prefork.is_uwsgi_master()


def test_caller_does_not_poll_the_selector_of_another_library():
    class Green(prefork.IdleSelector.__base__):
        def select(self, timeout=None):
            pytest.fail("polled outside its thread")

    class Patched(prefork.IdleSelector, Green):
        pass

    with Patched() as selector:
        assert not selector._has_events()


def test_operations_that_only_wake_the_loop_also_prepare_for_the_fork(monkeypatch):
    callers = []
    monkeypatch.setattr(Threads, "prepare_for_fork", lambda _: callers.append(get_ident()))
    with sync.Server([GrpcHealthService(HealthRegistry())]) as server:
        [target] = server.listen("127.0.0.1:0")
        with sync.Channel(target) as channel, grpcio.insecure_channel(target) as adapter:
            stream = HealthStub(channel).watch(HealthCheckRequest())
            call = adapter.unary_stream("/grpc.health.v1.Health/Watch")(b"")
            for operation in (channel.connect, stream.close, call.cancel):
                callers.clear()
                operation()
                assert get_ident() in callers, operation
