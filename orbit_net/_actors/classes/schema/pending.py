"""The actor types that must pass a check against the store before their next activation."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


class _Attempt:
    def __init__(self) -> None:
        self.done = anyio.Event()
        self.error: Exception | None = None


class PendingChecks(set[str]):
    """The names of the types. Concurrent callers share one attempt, so they do not queue for a failing store."""

    def __init__(self) -> None:
        super().__init__()
        self._attempts: dict[str, _Attempt] = {}

    async def settle(self, name: str, check: Callable[[], Awaitable[None]]) -> None:
        """Run the check of a type if it is pending, and remove the type once it passes. Raises the check's error."""
        while name in self:
            if (attempt := self._attempts.get(name)) is not None:
                await attempt.done.wait()
            else:
                attempt = self._attempts[name] = _Attempt()
                try:
                    await check()
                    self.discard(name)
                except Exception as error:  # noqa: BLE001 - raised below
                    attempt.error = error
                finally:
                    del self._attempts[name]
                    attempt.done.set()
            if attempt.error is not None:
                raise attempt.error
