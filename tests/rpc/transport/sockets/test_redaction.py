"""hpack logs headers at DEBUG: not unless the user asks for it."""

import logging

import pytest

from orbit_net._rpc.transport.sockets.redaction import quiet_hpack


@pytest.mark.parametrize(("before", "after"), [(logging.NOTSET, logging.INFO), (logging.DEBUG, logging.DEBUG)])
def test_hpack_logger_is_raised_to_info_unless_the_user_set_a_level(monkeypatch, before, after):
    log = logging.getLogger("hpack")
    monkeypatch.setattr(log, "level", before)
    quiet_hpack()
    assert log.level == after
    log.setLevel(logging.INFO)
