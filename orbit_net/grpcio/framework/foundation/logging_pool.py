"""A thread pool that logs the exceptions of its tasks."""

from __future__ import annotations

import logging
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

_log = logging.getLogger("orbit_net.grpcio")


class _LoggingExecutor(ThreadPoolExecutor):
    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        def task() -> Any:
            try:
                return fn(*args, **kwargs)
            except Exception:
                _log.exception("a task of a logging pool failed")
                raise

        return super().submit(task)


def pool(max_workers: int | None) -> ThreadPoolExecutor:
    """Return an executor that logs an exception of a task, in addition to storing it in the task's future."""
    return _LoggingExecutor(max_workers)
