"""A finalizer that can be removed once it is no longer needed.

A finalizer can swallow a Ctrl-C. If a signal handler raises an exception, such as KeyboardInterrupt, while a finalizer
runs, Python discards that exception. So the owner of an :class:`OnDrop` calls ``disarm()`` once there is nothing left
to clean up. After that, no code runs when the object is collected, and no exception can be lost there.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class Disarmed:
    """An :class:`OnDrop` that does nothing any more."""

    __slots__ = ("_action",)

    def __init__(self, action: Callable[[], object] = int) -> None:
        self._action = action

    def disarm(self) -> None:
        """Run no code when this object is collected."""
        self.__class__ = Disarmed


class OnDrop(Disarmed):
    """Calls ``action()`` when it is collected, with the only object that refers to it.

    A weak reference's callback would run before the finalizers of other garbage, which may still use that object.
    """

    __slots__ = ()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if is_finalizing():  # the globals that the action needs may have been cleared
            return
        getattr(self, "_action", int)()  # unset if the constructor was interrupted
