"""Refuses the writes that a transaction's function would make again in each of its attempts."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final

from orbit_net.errors import ConfigurationError


class FunctionRun:
    """A context manager around one run of a transaction's function. The tasks that it starts are part of the run."""

    __slots__ = ("_token", "is_over", "key")

    def __init__(self, key: str | None) -> None:
        self.key = key

    def __enter__(self) -> None:
        self.is_over = False
        self._token = _current.set(self)

    def __exit__(self, *error: object) -> None:
        self.is_over = True  # a task that outlives the run still has it in its context
        _current.reset(self._token)


_current: Final[ContextVar[FunctionRun | None]] = ContextVar("orbit_net.function_run", default=None)


def is_repeatable() -> bool:
    """Return whether the caller is part of a transaction's function, which may run again."""
    run = _current.get()
    return run is not None and not run.is_over


def check_own_key(key: str) -> None:
    """Raise :class:`ConfigurationError` if the caller is part of a function whose transaction has that key."""
    run = _current.get()
    if run is not None and not run.is_over and run.key == key:
        raise ConfigurationError(
            "a transaction inside the function of transact() has the idempotency_key of that call, and would use it "
            'up: give it a key of its own, such as f"{key}/audit"'
        )


def repeated_write(operation: str) -> ConfigurationError:
    """Return the error for a write without an idempotency key that :func:`is_repeatable`."""
    return ConfigurationError(
        f"cannot {operation} inside the function of transact(): that function runs again after a conflict, and the "
        "write would be applied each time. Make it after transact() has returned, or give it an idempotency_key of "
        "its own that is the same in each run"
    )
