"""The API of ``grpclib.health.check``: health checks of a service's dependencies."""

from __future__ import annotations

import logging
import warnings
from abc import ABC, abstractmethod
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.validation import shown
from orbit_net.grpclib._forwarding import other_names

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["DEFAULT_CHECK_TIMEOUT", "DEFAULT_CHECK_TTL", "CheckBase", "ServiceCheck", "ServiceStatus"]
__getattr__ = other_names(__name__)

DEFAULT_CHECK_TTL: Final = 30.0
DEFAULT_CHECK_TIMEOUT: Final = 10.0

_log: Final = logging.getLogger("orbit_net.grpclib")


class CheckBase(ABC):
    """The base class of health checks. The result is True (healthy), False (unhealthy) or None (unknown)."""

    def __init__(self, loop: Any = None) -> None:
        if loop is not None:
            warnings.warn("loop has no effect: a check uses the loop that runs", DeprecationWarning, stacklevel=3)
        self._value: bool | None = None

    @cached_property
    def _orbit_observers(self) -> list[Callable[[], None]]:
        return []  # not in the constructor, which a subclass written for grpclib does not call

    def __status__(self) -> bool | None:
        """Return the last result."""
        return self._value

    @abstractmethod
    async def __check__(self) -> bool | None:
        """Run the check if it is due, and return the result."""

    async def poll(self) -> None:
        """Keep the health result current: run a periodic check until cancelled, or any other check once."""
        await self.__check__()
        if hasattr(self, "__subscribe__") and hasattr(self, "__unsubscribe__"):  # a subclass written for grpclib
            changed = await self.__subscribe__()
            try:
                while True:
                    self._orbit_notify_observers()
                    await changed.wait()
                    changed.clear()
            finally:
                with anyio.move_on_after(DEFAULT_CHECK_TIMEOUT, shield=True):
                    await self.__unsubscribe__(changed)

    def observe(self, observer: Callable[[], None]) -> None:
        """Call ``observer()`` whenever the result of this health check changes. It must not block."""
        self._orbit_observers.append(observer)

    def _orbit_settle(self, value: bool | None) -> bool:
        """Store a result, and return whether it changed."""
        changed = value is not self._value
        self._value = value
        if changed:
            self._orbit_notify_observers()
        return changed

    def _orbit_notify_observers(self) -> None:
        for observer in self._orbit_observers:
            observer()


class ServiceStatus(CheckBase):
    """A health status that the application sets with :meth:`set`."""

    def __init__(self, *, loop: Any = None) -> None:
        super().__init__(loop)

    def set(self, value: bool | None) -> None:
        """Set the status: True (healthy), False (unhealthy) or None (unknown)."""
        self._orbit_settle(value)

    async def __check__(self) -> bool | None:
        """Return the status."""
        return self._value


class ServiceCheck(CheckBase):
    """A health check that awaits ``func()``, with the timeout ``check_timeout``, at most every ``check_ttl`` seconds.

    ``func`` returns True, False or None. An exception is logged and counts as False. Concurrent requests share one run.

    Example::

        async def database() -> bool:
            await connection.execute("SELECT 1")
            return True

        health = Health({accounts: [ServiceCheck(database)]})
    """

    def __init__(
        self,
        func: Callable[[], Awaitable[bool | None]],
        *,
        loop: Any = None,
        check_ttl: float = DEFAULT_CHECK_TTL,
        check_timeout: float = DEFAULT_CHECK_TIMEOUT,
    ) -> None:
        super().__init__(loop)
        self._func = func
        self.__ttl = check_ttl
        self.__timeout = check_timeout
        self.__due = float("-inf")
        self.__checking = False
        self.__checked = Signal()

    async def __check__(self) -> bool | None:
        """Return the last result, or a new one."""
        if self.__checking:
            while self.__checking:
                await self.__checked.wait()
        elif anyio.current_time() >= self.__due:
            self.__checking = True
            try:
                value = await self.__ask()
                self.__due = anyio.current_time() + self.__ttl
            finally:
                self.__checking = False
                self.__checked.set()
            if self._orbit_settle(value):
                _log.log(
                    logging.INFO if value else logging.WARNING, "the health check %r returned %r", self._func, value
                )
        return self._value

    async def __ask(self) -> bool | None:
        try:
            with anyio.fail_after(self.__timeout):
                value: Any = await self._func()
            if value is not None and not isinstance(value, bool):
                raise TypeError(f"a health check returns True, False or None, not {shown(value)}")
        except BaseException as error:  # noqa: BLE001 - any error of the user's check means unhealthy
            reraise_fatal(error)
            _log.exception("the health check %r failed", self._func)
            return False
        return value

    async def poll(self) -> None:
        """Run the check whenever its result expires, until cancelled."""
        while True:
            await self.__check__()
            await anyio.sleep_until(self.__due)
