"""Lets the loop's thread become idle before uWSGI's master forks.

If a thread is waiting for the GIL during a fork from C, the child hands the GIL to that thread, which it does not have,
and hangs before any code can notice. The loop's thread waits like that right after it has woken a caller, and a call is
often the last thing that a site does on import. No hook precedes the fork, so in the master each caller waits instead.

That wait adds about 0.3 s to the start, and at most 3 s. It cannot cover data that arrives later. With
``--py-call-uwsgi-fork-hooks``, workers drop their copies of the master's connections, and with ``--lazy-apps`` they
inherit none. With neither option, they keep unused copies of the master's sockets.

A stream or future that the master has started fails in a worker, with an error that names the fork.

From anyio 4.17 on, a worker without either option also inherits anyio's record of the master's idle threads, such as
that of a credentials function. The worker's first use of orbit_net clears it. An ``anyio.to_thread.run_sync`` of your
own before that can hang.
"""

from __future__ import annotations

import selectors
import sys
import threading
from time import monotonic, sleep
from typing import Final

_QUIET: Final = 0.02
"""Seconds without activity after which no acknowledgement or trailer of a nearby peer is expected any more."""
_QUIET_BUDGET: Final = 0.3
"""Seconds in total for such quiet periods. They delay the calls that are open, which may have deadlines."""
_POLL: Final = 0.000_1
"""Seconds between checks after that, when a caller waits only while the loop has work. A short pass takes as long."""
_BUDGET: Final = 3.0
"""Seconds that callers wait in total, so that a site with many calls or a busy loop still starts promptly."""


def is_uwsgi_master() -> bool:
    """Return whether uWSGI runs this process, and not as a worker or a mule."""
    uwsgi = sys.modules.get("uwsgi")
    worker_id = getattr(uwsgi, "worker_id", None)
    mule_id = getattr(uwsgi, "mule_id", lambda: 0)
    return worker_id is not None and worker_id() == 0 and mule_id() == 0


class IdleSelector(selectors.DefaultSelector):
    """A selector that tells the main thread when its event loop is idle."""

    def __init__(self) -> None:
        super().__init__()
        self._current_wait: object | None = None
        self._waited = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Wait for events, without the GIL."""
        self._current_wait = None if timeout == 0 else object()
        try:
            return super().select(timeout)
        finally:
            self._current_wait = None

    def wait_until_idle(self) -> None:
        """In the master's main thread, which is the one that forks, wait until the loop has been idle for a moment."""
        if not is_uwsgi_master() or threading.get_ident() != threading.main_thread().ident:
            return
        while self._waited < _BUDGET:
            wait = self._current_wait
            if self._waited < _QUIET_BUDGET:
                self._sleep(_QUIET)
            if wait is not None and not self._has_events() and wait is self._current_wait:
                return
            self._sleep(_POLL)

    def _has_events(self) -> bool:
        """Return whether the loop is about to wake. Events are level-triggered, so this takes none from it."""
        if super().select.__module__ != "selectors":  # gevent's does take them, and belongs to one thread
            return False
        try:
            return bool(super().select(0))
        except (ValueError, RuntimeError):  # the loop has closed, or its selector allows only one caller
            return False

    def _sleep(self, seconds: float) -> None:
        began = monotonic()
        sleep(seconds)
        self._waited += monotonic() - began
