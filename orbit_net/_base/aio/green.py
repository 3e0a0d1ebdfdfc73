"""Threads under gevent and eventlet, which may replace them with greenlets after this package is imported."""

from __future__ import annotations

import queue
import sys
from queue import SimpleQueue
from typing import Any


def has_green_threads() -> bool:
    """Return whether a new thread is a greenlet."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread"))
    )


def new_queue() -> SimpleQueue[Any]:
    """Return a queue for a thread to wait on. A greenlet that waited on a native one would block all others.

    gevent can also patch :mod:`queue` and leave threads native, so the current class is not always the right one.
    """
    return queue.SimpleQueue() if has_green_threads() else SimpleQueue()
