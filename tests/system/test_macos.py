"""Behaviour on macOS, simulated by adding and hiding the names that differ there."""

import errno
import os
import socket
import sys
from types import SimpleNamespace

import pytest

from orbit_net._rpc.transport.sockets.socket import prepare_socket
from orbit_net._transports.common.wal import LocalFiles


@pytest.mark.posix("fcntl")
@pytest.mark.parametrize(
    ("failure", "expected"), [(None, [51]), (errno.ENOTSUP, [51, "fsync"]), (errno.EIO, [51, errno.EIO])]
)
def test_disk_sync_on_macos_uses_fullfsync_and_falls_back_only_if_unsupported(failure, expected, tmp_path, monkeypatch):
    """fsync stands in only where the file system lacks F_FULLFSYNC, never after an I/O error."""
    import fcntl

    calls = []

    def control(_, command):
        calls.append(command)
        if failure is not None:
            raise OSError(failure, "failed")

    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda _: calls.append("fsync"))
        try:
            LocalFiles().sync_directory(tmp_path)
        except OSError as error:
            calls.append(error.errno)
    assert calls == expected


def test_macos_sets_the_keepalive_idle_time(monkeypatch):
    """The option is called TCP_KEEPALIVE there."""
    monkeypatch.delattr(socket, "TCP_KEEPIDLE", raising=False)
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 0x10, raising=False)
    options = []
    prepare_socket(
        SimpleNamespace(family=socket.AF_INET, setsockopt=lambda *one: options.append(one)), tcp_keepalive=60
    )
    assert (socket.IPPROTO_TCP, 0x10, 60) in options
