"""Marks that skip a test if this machine lacks what it needs. In CI such a skip is a failure: see ``skips.py``.

Each mark tries the feature, because the name of the system says little about a container.
"""

import os
import socket

import pytest

from support.platforms import WINDOWS


def _can_bind(family, address):
    if not hasattr(socket, family):
        return False
    try:
        with socket.socket(getattr(socket, family)) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def _needs(feature, *, is_present, on_windows=True):
    if WINDOWS and not on_windows:
        return pytest.mark.posix(feature)
    return pytest.mark.skipif(not is_present, reason=f"needs {feature}")


needs_ipv6 = _needs("IPv6 on loopback", is_present=_can_bind("AF_INET6", ("::1", 0)))
needs_loopback_range = _needs("loopback addresses beside 127.0.0.1", is_present=_can_bind("AF_INET", ("127.0.0.2", 0)))
needs_proc = _needs("/proc", is_present=os.path.exists("/proc/self/fd"), on_windows=False)
needs_descriptor_paths = _needs("/dev/fd", is_present=os.path.exists("/dev/fd"), on_windows=False)
needs_abstract_sockets = _needs(
    "abstract Unix sockets", is_present=_can_bind("AF_UNIX", f"\0{os.urandom(8).hex()}"), on_windows=False
)
