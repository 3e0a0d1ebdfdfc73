"""An interceptor that sets a default deadline on calls that have none."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from grpclib.metadata import Deadline

from orbit_net._base.public import set_module
from orbit_net._base.validation import duration
from orbit_net._rpc.interceptor import Call

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from datetime import timedelta


AnyCall = TypeVar("AnyCall", bound=Call)


@set_module("orbit_net.interceptors")
class DefaultDeadline:
    """A client or server interceptor that gives calls without a deadline the ``timeout`` (seconds or a timedelta).

    ``methods`` overrides it by path (``/package.Service/Method``); None means no deadline, as long-lived streams need.
    """

    def __init__(
        self, timeout: float | timedelta | None, *, methods: Mapping[str, float | timedelta | None] | None = None
    ) -> None:
        self._timeout = _checked("timeout", timeout)
        self._methods = {path: _checked(f"methods[{path!r}]", given) for path, given in (methods or {}).items()}

    async def __call__(self, call: AnyCall, proceed: Callable[[AnyCall], Awaitable[None]], /) -> None:
        """Set the default deadline, and continue the call."""
        # An existing deadline wins: it may be inherited from an upstream caller.
        if call.deadline is None:
            timeout = self._methods.get(call.method, self._timeout)
            if timeout is not None:
                call.deadline = Deadline.from_timeout(timeout)
        await proceed(call)

    def __repr__(self) -> str:
        return f"<DefaultDeadline {self._timeout} s, {len(self._methods)} methods of their own>"


def _checked(name: str, given: float | timedelta | None) -> float | None:
    return None if given is None else duration(f"DefaultDeadline.{name}", given, endless=True, optional=True)
