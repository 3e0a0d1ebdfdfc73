"""Waiting for connectivity from blocking code."""

import socket

from orbit_net import sync
from orbit_net.client import Connectivity
from support.blocking import serving


def test_blocking_wait_for_state_change_returns_the_current_state():
    with serving() as stub:
        channel = stub.channel
        assert channel.wait_for_state_change(Connectivity.IDLE, 0) is Connectivity.IDLE
        channel.connect()
        assert channel.wait_for_state_change(Connectivity.IDLE) is not Connectivity.IDLE
        assert channel.wait_for_ready()


def test_wait_for_ready_times_out_without_a_server():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        with sync.Channel(f"127.0.0.1:{reserved.getsockname()[1]}") as channel:
            assert not channel.wait_for_ready(0.01)
